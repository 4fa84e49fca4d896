"""The types of the records in the encrypted store, with one class for each kind of record.

Everything that a cluster stores is a record, for example a secret, a node or a task. A record is a
frozen msgspec struct with a `kind` and an `id`. It is encoded as a msgpack map and sealed before it
reaches the storage engine. Its generation (a write counter) is in the header of the ciphertext.
Keys, passwords and secret values have the type `SecretBytes`, so logging a record does not reveal
them.

A new field needs a default, so that older records still decode. A new field also needs a new store
format, because older managers would drop the field. The note "Added in store format 3" means that a
field is written only once the store has format 3 or later (see `codec`).

Times are Unix timestamps in seconds (float).
"""
