"""Access control rules that supplement the basic permission check in `control.policy`.

Labels grant rights, so whoever sets a label could give away or gain access. Rights can also outlive
the admin who granted them, and restoring a backup can bring back revoked rights. These modules
guard against all three problems.

    write_checks            the checks on every write of an operator; begin here
    reserved_labels         who owns a label, and which labels nodes are reserved for
    remaining_reach         what a team can still access after it has lost a grant
    record_changes          what a write changes, for the audit log
    audited_settings        the fields that the audit log may show
    existing_objects        whether a refused request named an object that exists
    right_changes           the text in an audit entry's `detail` for a change of rights
    leftovers               tokens, keys and other access that a removed operator created
    waiting_rights          rights that a restore suspends until an admin admits them
"""
