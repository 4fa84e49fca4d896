"""`strongroom compose adopt`: moves the credentials of a compose project into Strongroom.

The module `compose` has the other subcommands of `strongroom compose`, which docker compose calls.
Needs the feature `imports`, and on nodes the agent's `volume_plugin`.

    project      asks docker compose for the project's configuration
    credentials  finds the credentials in that configuration
    naming       chooses the secret in which each credential is stored
    planning     decides how each service gets its credentials
    moves        the data types of the plan, which contain no secret values
    storing      creates the planned secrets, configs and services
    override     writes the plan as a compose override file, which later runs read back
    evidence     verifies that the original values are no longer needed
    removal      deletes the original values from the user's files
    guard        prevents a start of the project without the override file
    updates      applies the next four to what earlier runs have moved
    repair       corrects unsafe results of earlier runs
    renewal      updates the override file after an image update or an edit
    merging      merges separate secrets that contain the same credential
    restarts     makes containers restart after a rotation
    harmless     decides whether the text around a credential may be copied to other files
    readers      finds the user's scripts that may break when a value is moved

This package handles secret values as ordinary strings, as compose prints them. The values are sent
only to the managers. To avoid leaks, no message quotes a file's content or an error message of
compose or docker.
"""
