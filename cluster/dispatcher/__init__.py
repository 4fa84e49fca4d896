"""The manager's side of delivery: sends each node the files of its tasks, and nothing else.

An operator's command only changes records in the store. Each agent keeps a connection, its
*session*, to one manager. That manager turns the records into messages for the agent. A change
passes through these modules:

    presence        sees the change, and wakes the affected sessions (see `affected_nodes`)
    sessions        runs one session, and calls the next three modules in a safe order; begin here
    assignments     works out which versions the node must have, for each of its services
    receipts        records that the node may have these versions, before any of them is sent
    manifests       encrypts the values for the node, and builds the list of its files

The agent writes the files and sends an acknowledgement (*ack*), which is noted in the receipts.
`issue` takes the same steps for one value that a node requests outside its session.

The other modules can wait for a second reading. They are grouped here by subject:

    adapting to an agent   node_assignments, which applies capacity, confined_files and signing
    large deliveries       rounds, batcher, ack_groups, recorded_results
    a node was down        former_tasks
    after a restore        inventory, lost_files, lost_policies, lost_reports, refused_nodes
    agents' reports        health_notes, engine_reports, unacknowledged
    other messages         connection, renewals, log_calls

Source: docs/design/internals.md#sessions.
"""
