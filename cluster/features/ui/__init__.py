"""`strongroom ui`: a page on loopback that shows the cluster, and with `--edit` changes it.

It is a client like the other commands: it asks the managers with the operator's own certificate,
so rights and audit are the operator's. No route of it fetches a secret's value.
It imports no other feature; its audit page calls a route of `audit_reports`.

    command    the flags of `strongroom ui`
    server     the sockets and the address of a run
    guard      access checks (Host, Origin, one-time address, cookie) and response headers
    client     requests to the managers, and what the operator's role may not see
    pages      routes, templates, live updates
    commands   the commands that a page shows
    filters    what templates do to values
    listing    search, order and pages of a list
    views/     one module for each noun: the managers' responses in, the template's values out
    forms/     the forms of --edit
    manager/   the routes that managers serve for the page
"""
