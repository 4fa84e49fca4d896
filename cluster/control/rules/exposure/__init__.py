"""Exposure: which secrets must be replaced because a node was stolen.

Evicting a node cannot take back what it has read. The receipts say what that was. Where they are
damaged or were lost in a restore, the result must err towards "exposed".

    eviction_report  for each secret of an evicted node, whether it may still work; begin here
    eviction_damage  the same while records are damaged
    lost_exposure    deliveries whose receipts a restore lost
    lost_writes      evidence, in receipts and elsewhere, that the store has lost writes
    exposed_parts    advice where the exposed secret is only a part of an imported URL
"""
