"""The manager's decisions, as pure functions, in one folder for each subject.

Every manager must reach the same decision from the same records, and a test must be able to try
any situation. So a rule does no I/O, and gets the time and random values as arguments. Operations
(an operator's requests) and duties (background work) call the rules, and store the result.

A folder imports only the folders above it in this list. Each `__init__.py` explains its subject.

    secrets     versions of a secret, and who uses them
    recovery    a store that may lack its last writes
    identity    tokens, certificate authorities and the root key
    services    validation of a service's settings
    rotations   replacing a credential
    delivery    which node gets which secret
    signing     signed images
    exposure    which secrets a stolen node has leaked
    placement   which node runs which service
    rights      labels, projects, and access that removed operators granted
    rollouts    bringing a change to the tasks
    conversions what earlier releases stored

Every folder may import `findings` (the problems that `strongroom status` lists). `responses`
converts records to API responses.
"""
