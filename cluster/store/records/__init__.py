"""The types of the records in the encrypted store, with one class for each kind of record.

Everything that a cluster stores is a record, for example a secret, a node or a task. A record is a
frozen msgspec struct with a `kind` and an `id`. It is encoded as a msgpack map and sealed before it
reaches the storage engine. Its generation (a write counter) is in the header of the ciphertext.
Keys, passwords and secret values have the type `SecretBytes`, so logging a record does not reveal
them.

A new field needs a default, so that older records still decode. It also needs a store format that
no release has yet, because a manager that does not know the field would drop it (see `codec`).

Times are Unix timestamps in seconds (float).
"""
