"""`strongroom compose adopt`: moves the credentials of a compose project into Strongroom.

The other verbs of `strongroom compose`, which docker compose calls, are in `compose`.
Needs the feature `imports`, and on nodes the agent's `volume_plugin`.

Compose resolves the project (`project`), `credentials` finds the values, and `planning` decides how
each service gets them. The plan (`moves`) has no values: `storing` creates its objects, and
`override` writes it as a compose file, which is also the record for later runs. `removal` takes the
originals from the disk once `evidence` has shown that they are no longer needed, and leaves a
`guard` against a start without the override. `repair` corrects what earlier runs left unsafe,
`renewal` follows an image update or an edit, `merging` joins secrets that `naming` separated, and
`restarts` lets wrappers follow rotations. `harmless` decides which text beside a value may be
copied, and `readers` names the scripts that lose a value.

Values are plain text here, as compose prints them. They go to the managers and nowhere else: no
message quotes a file, or the errors of compose and docker.
"""
