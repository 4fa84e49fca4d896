"""The typed records of the sealed store, one type per kind.

Every record is a frozen msgspec struct, encoded as a tagged msgpack map and sealed before it
reaches the engine. A record contains its `kind` and `id`; its generation (how often it was written)
is part of the envelope. A new field needs a default, so that older records still decode; a change
of meaning needs a new `FORMAT`.

Times are unix seconds (float).
"""
