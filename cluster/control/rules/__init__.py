"""The manager's decisions, as pure functions, in one folder for each subject.

Every manager must reach the same decision from the same records, and a test must be able to try
any situation. So a rule does no I/O, and gets the time and random values as arguments. Operations
(an operator's requests) and duties (background work) call the rules, and store the result.

A folder imports only the folders above it in this list. Its `__init__.py` explains the subject.

    secrets     versions of a secret, and who uses them
    recovery    a store that may lack its last writes
    identity    tokens, certificate authorities and the root key
    services    what an operator may ask for
    rotations   replacing a credential
    delivery    which node gets which secret
    signing     signed images
    exposure    what a stolen node gave away
    placement   which node runs which service
    rights      labels, projects, and rights that outlive their giver
    rollouts    bringing a change to the tasks

All may use `findings` (the lines of `strongroom status`) and `formats` (what an older store cannot
record). `responses` turns the records of all subjects into the API's responses.
"""
