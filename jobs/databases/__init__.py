"""The databases that users have added: registration, editing, inspection and discovery."""
