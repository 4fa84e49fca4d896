"""`strongroom setup`: runs a manager and an agent under systemd, and creates or joins a cluster.

The module `choices` determines the desired state of the machine, and `plan` lists the steps needed
to reach that state. Neither changes anything. Every step is safe to repeat. This feature depends on
no other feature. Source: ADR 0032.
"""
