"""The catalog of stored backups: storages, copies, verification, trash and deletion."""
