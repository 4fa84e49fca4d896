"""Exposure: which secrets must be replaced because a node was stolen.

Evicting a node cannot take back the secrets that it has read. Receipts show which versions the node
received. If receipts are damaged or were lost in a restore, doubtful versions count as exposed.

    eviction_report  which of an evicted node's secrets may still be valid; begin here
    eviction_damage  the parts of that report that concern damaged records
    lost_exposure    deliveries whose receipts were lost in a restore
    lost_writes      evidence, in receipts and elsewhere, that the store has lost writes
    exposed_parts    advice where the exposed secret is only a part of an imported URL
"""
