"""`strongroom setup`: runs a manager and an agent under systemd, and creates or joins a cluster.

`choices` decides what the machine becomes, and `plan` lists the steps that are still missing.
Neither changes anything. Every step may be repeated. Needs no other feature. Source: ADR 0032.
"""
