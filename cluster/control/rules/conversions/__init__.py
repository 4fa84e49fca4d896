"""Conversions: turning what an earlier release stored into today's records.

Most old data need none, because a new field has a default. Where the default would be wrong, a
conversion rewrites the records before a manager serves from them (`manager.storage.upgrading`).

    every_conversion      the list, and what a conversion must guarantee; begin here
    earlier_key_removals  removed keys that still open the root key; needs the audit log
    old_retention         secrets that kept only one earlier value
    parked_rights         rights that a restore suspended in store format 2
    rollout_targets       the tasks of rollouts, in which one field had four meanings
    task_notices          notices that have a text but no codes
    unlisted_revocations  pending revocations that formats 1 and 2 could not record

Three gaps in old data are instead filled where the data are used, because that takes more than the
records: the first unlock key needs the key itself (`manager.keys.unlocking`), an operator's creator
the audit log (`operations.operator_origins`), and an exposed value's digest the value
(`operations.exposed_values`).
"""
