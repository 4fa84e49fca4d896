"""`strongroom ui`: a local web UI for viewing the cluster and, with `--edit`, changing it.

Like any other command, the UI calls the managers with the operator's own certificate, so its
requests are authorised and audited as that operator's. The UI never fetches a secret's value.
It imports no other feature, but its audit page calls an API route of the feature `audit_reports`.

    command    the flags of `strongroom ui`
    server     the HTTP server, its sockets and its URL
    guard      access checks (Host, Origin, one-time URL, cookie) and response headers
    identity   the operator and cluster that a running page stays with
    client     requests to the managers, and handling of denied requests
    pages      routes, templates, live updates
    commands   the shell commands that pages suggest
    filters    Jinja filters for formatting values
    listing    searching, sorting and pagination of lists
    views/     functions that turn API responses into template variables
    forms/     the forms of --edit
    manager/   the API routes that managers serve for the UI
"""
