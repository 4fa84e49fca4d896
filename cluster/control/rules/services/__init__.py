"""Rules for validating and describing the settings of services.

A service says which secrets a program needs, on which nodes, and as which user. Secrets reach a
node only through a service, so a service's settings are checked before they are stored.

    specs               checks a request, and turns it into the stored settings; begin here
    user_ids            the uid that separates a service's files from those of other services
    constraints         which nodes a service may use, and which it prefers
    attachments         what the audit log says when a service gains or loses a secret
    verdicts            how a task is doing, for every view that shows it
    blocked_containers  how containers that wait for their files are shown
"""
