"""The forms of `strongroom ui --edit`.

Each form has the same effect as one `strongroom` command, and displays that command. The modules:

offers      which forms the operator's role may use
multipart   reads a request's body, in memory only
form        the shared types for fields, errors and outcomes
routes      shows a form, and carries out each submission once
values      a secret's value: typed, uploaded or generated
secrets, services, service_edits, eviction   the individual forms
progress    the page after a submission, which shows the progress of the rollout
"""
