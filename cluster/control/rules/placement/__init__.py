"""Placement: which node runs which service.

A service on a node is a task, and a task is what entitles the node to the service's secrets.
Moving a task moves only its files and not the running program, so tasks move only when necessary.

    placement       the tasks to add and to remove; begin here
    shortages       why a service lacks tasks, for operators
    returned_nodes  which node keeps a task that moved while its node was down
    task_history    tasks that have ended, and why
    damage          what must not move while a record is damaged
"""
