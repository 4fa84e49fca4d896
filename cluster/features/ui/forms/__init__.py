"""The forms of `strongroom ui --edit`: each sends the requests of one command, and shows it.

offers      which forms the operator's role may use
multipart   reads a request's body, in memory only
form        what a form is: its entries, errors and outcome
routes      shows a form, and carries out each submission once
values      a secret's value: typed, uploaded or generated
secrets, services, eviction   the forms
progress    the page after a submission, which follows the change to the nodes
"""
