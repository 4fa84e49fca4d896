"""Operators' rights, beyond the question whether a caller may do an action (`control.policy`).

Labels grant rights, so whoever sets a label could give away or gain access. And rights outlive the
person who gave them, or come back with a backup. These rules close those gaps.

    write_checks            the checks on every write of an operator; begin here
    closed_projects         keeps other teams' objects out of a project
    reserved_labels         who may set a label that nodes are reserved for
    remaining_reach         what a team still reaches after it has lost a grant
    right_changes           what the audit says about a change of rights
    leftovers               what a removed operator made that still gives access
    waiting_rights          rights that a restore suspends until an admin admits them
    waiting_rights_format2  where a store of format 2 keeps those
"""
