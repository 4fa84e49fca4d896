"""Rules for which node may get which secret, and the records of past deliveries.

A stolen node gives away whatever it was sent. So a node gets only the secrets of the services that
are placed on it, and each delivery is recorded before the value leaves the manager.

    delivery        the list of reasons to refuse a node a service's files; begin here
    restrictions    nodes that are reserved for some services, and secrets confined to some nodes
    receipts        the record of which node may have which version
"""
