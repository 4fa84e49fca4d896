"""The commands `backup` and `store`: backups, restores and the storage engine."""
