"""Backups that a manager creates by the setting `backup_every`. It needs no other feature."""
