"""The store: the cluster's records, encrypted in a storage engine and decrypted in memory.

The storage engine handles only bytes, which it writes to disk and sends to other machines. This
package offers typed records to the rest of the manager, and ensures that the engine never sees an
unencrypted record. Start reading at `sealed_store`, which connects the other modules.

    records/                          the types of the records
    steps, batch, batcher             building and sending writes to the engine
    ingest, history                   receiving and verifying changes from the engine
    view, tables                      all records in memory
    indexes, receipt_ages, signing    in-memory indexes for fast lookups
    rollout_journal                   large rollouts, written in small steps
    barrier, majority                 whether this manager is up to date, or cut off
    key_epochs                        the records' encryption keys, and key rotation
    audit_chain, audit_*              the audit log, which is written with every transaction
    start_check, suspensions          finding damaged records at startup, and working around them
    migration                         copying the store to another engine
"""
