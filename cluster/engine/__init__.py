"""Storage engines: the databases in which managers keep their records.

A single manager needs only a file, and uses SQLite. Several managers must agree on every write, and
use etcd, which replicates by Raft. Both engines implement the same interface, so higher layers need
not know which is in use. Neither engine is trusted with the content: `cluster.store` first encrypts
each record, and replaces the record's name by a keyed hash.

    interface                           what every engine promises; read it first
    sqlite, sqlite_file                 the engine of a single manager
    etcd_member, etcd_launch            run etcd as a child process of the manager
    etcd                                the interface, implemented by requests to that process
    etcd_calls, etcd_channel            what to do when a request gets no reply
    etcd_watch                          the stream of changes
    etcd_lease                          keys that expire, used for request ids and elections
    etcd_membership                     adds and removes members
    etcd_version, etcd_data, etcd_peer  stop a wrong version of etcd from opening the data
    etcd_relay                          reaches members whose address has changed
"""

import os

# gRPC reads this at import. Child processes exec at once, so its fork handlers only print warnings.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
