"""`strongroom secret import`: takes secrets from .env files, directories, Kubernetes and Vault.

The main modules are:

- `formats` chooses the parser for the input.
- `importing` plans the import and reports the result.
- `marked_values` stores the values, and `manager/` handles those requests on the manager.
- `ownership` decides which existing objects may be changed.
- `replacements` protects stored values that may be newer than the imported file.
- `service_files` attaches the secrets to a service.
- `copies` finds values that contain another secret, such as a URL with a password.
- `template_plan` and `templates` turn such values into templates.

This feature needs the `backup_export` feature, to read the output of `backup export`.
"""
