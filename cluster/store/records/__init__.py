"""The typed records of the sealed store, one type per kind.

Everything that a cluster knows is a record: a secret, a node, a task. Each is a frozen msgspec
struct, encoded as a msgpack map and sealed before it reaches the engine. A record has a `kind` and
an `id`; its generation (how often it was written) is part of the envelope. Keys, passwords and
values are `SecretBytes`, so that no record shows them when it is logged.

A new field needs a default, so that older records still decode. It also needs a new format of the
store, because older managers would drop it: "Format 3" at a field says from which format on it is
written (see `codec`).

Times are unix seconds (float).
"""
