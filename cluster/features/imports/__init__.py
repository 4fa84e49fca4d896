"""`strongroom secret import`: takes secrets from .env files, directories, Kubernetes and Vault.

`formats` chooses the reader for an input, and `importing` plans and reports the import.
`marked_values` stores the values, and `ownership` decides which existing objects may change.
`manager/` serves their requests. `service_files` gives the secrets to a service. `replacements`
protects values that are newer than the file's. `copies` finds a secret inside another entry, and
`template_plan` turns such entries into `templates`.

This feature needs `backup_export`, whose format it reads.
"""
