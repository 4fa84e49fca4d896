"""A store that may lack its last writes: after a restore, a quorum recovery, or a revert.

Such a store could bring back a node that was evicted, or take away a version that a program uses.
So nodes keep their files and get nothing new until an operator has looked and admitted them.

    restored     what waits after a restore or a quorum recovery; begin here
    nodes_ahead  a node has seen writes that the store lacks, so a manager was reverted
    admission    what changes when an operator admits a node
"""
