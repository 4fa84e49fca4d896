"""`strongroom secret import`: takes secrets from .env files, directories, Kubernetes and Vault.

The main modules, in the order of an import, are:

- `formats` chooses the parser for the input, and `entry_checks` validates its entries.
- `planning` decides what happens to each entry (see `steps`), with the help of these modules:
  - `ownership` decides which existing objects may be changed.
  - `replacements` protects stored values that are newer than the imported file.
  - `copies` finds values that contain another secret, such as a URL with a password.
  - `template_plan` and `templates` turn such values into templates.
- `importing` carries out the plan and reports the result.
- `imported_values` sends the values, and `manager/` handles those requests on the manager.
- `service_files` attaches the secrets to a service.
- `delivery` waits for the nodes.

This feature needs the `backup_export` feature, to read the output of `backup export`.
"""
