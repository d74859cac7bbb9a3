"""The databases that users have added: registration, connections, inspection and discovery."""
