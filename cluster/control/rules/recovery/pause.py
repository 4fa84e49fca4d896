"""Finds the secrets that the pause after a restore holds up, for reports. Pure."""

from strongroom.cluster.control.rules.recovery import restored
from strongroom.cluster.protocol.ids import SecretId
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View


def is_held_by_pause(view: View, secret: SecretRecord) -> bool:
    """Return whether the pause after a restore stops a secret's next rotation or revocation."""
    if not restored.is_paused(view) or restored.may_resume(view):
        return False
    for stored in view.rotations_of(SecretId(secret.id)):
        if stored.record.finished_at is None:
            return bool(restored.explain_rotation_wait(view, secret, stored.record))
    if secret.queued is not None and not restored.is_inherited(view, secret.queued.requested_at):
        return False  # it is about to start
    return secret.schedule is not None and not restored.may_revoke(view, secret)
