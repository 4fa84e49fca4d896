"""The store: the cluster's records, encrypted in a storage engine and decrypted in memory.

The engine knows only bytes, writes them to disks and sends them to other machines. This package
gives the code above it typed records instead, and makes sure that the engine never sees one in
clear. Begin with `sealed_store`, which connects the parts.

    records/                          the types of the records
    steps, batch, batcher             a write on its way to the engine
    ingest, history                   a change on its way back, and the checks that it must pass
    view, tables                      all records in memory
    indexes, receipt_ages, signing    lookups that need no search
    rollout_journal                   large rollouts, written in small steps
    barrier, majority                 whether this manager is up to date, or cut off
    key_epochs                        the keys of the records, and their replacement
    audit_chain, audit_*              the audit log, which is written with every transaction
    start_check, suspensions          damage: finding it at a start, and working around it
    migration                         copying the store to another engine
"""
