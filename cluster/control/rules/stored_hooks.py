"""Decides when a stored hook may be called, changed and removed. Pure.

Managers know a hook only by its name, and only the hook that set a password can revoke it. So while
a name is in use, it must go on meaning the same account. Source: docs/how-to/hooks.md.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.hook.description import Description
from strongroom.cluster.protocol.errors import Conflict, HookFailed, IntegrityError
from strongroom.cluster.store.records.hooks import HookRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View

_FIXED: Final = ("type", "account", "secret")


@dataclass(frozen=True, slots=True)
class StoredHooks:
    """The descriptions of the hooks in a view, by name."""

    view: View

    def __iter__(self) -> Iterator[str]:
        return (stored.record.id for stored in self.view.hooks.intact())

    def get(self, name: str, /) -> Description | None:
        """Return the description of a stored hook, or None. Raises HookFailed."""
        try:
            stored = self.view.hooks.get(name)
        except IntegrityError:
            raise HookFailed(f"the record of hook {name!r} is damaged") from None
        return None if stored is None else describe(stored.record)


def describe(hook: HookRecord) -> Description:
    """Return a stored hook's description."""
    return Description(
        f"hook {hook.id}", hook.fields, lambda field: hook.files[field].reveal(), _explain(hook)
    )


def explain_wait(view: View, name: str) -> str:
    """Return why the hook called `name` must not be called yet, or ""."""
    stored = view.hooks.get_intact(name) if name else None
    return "" if stored is None else _explain(stored.record)


def _explain(hook: HookRecord) -> str:
    if not hook.is_exposed:
        return ""
    return (
        f"hook {hook.id} is from a backup that was restored after a theft, and waits until root "
        f"on a manager adds it again with new credentials: `strongroom hook add {hook.id}.toml`"
    )


def mark_use(view: View, name: str) -> list[Step]:
    """Return the steps that make a concurrent change or removal of the hook `name` notice its use.

    Both writes then replace the hook's record, so one of them is decided again.
    """
    stored = view.hooks.get(name)
    return [] if stored is None else [Replace(stored, stored.record)]


def list_users(view: View, name: str) -> list[SecretRecord]:
    """Return the secrets that have the hook `name`, or still need it to revoke a version.

    A secret whose hook was removed keeps its current password on purpose, and so is no user.
    """
    rotating = {
        stored.record.secret_id
        for stored in view.rotations.values()
        if stored.record.finished_at is None and stored.record.hook == name
    }
    return [
        secret
        for secret in (stored.record for stored in view.secrets.values())
        if hook_of(secret) == name
        or secret.id in rotating
        or any(
            owed.hook == name and owed.version != secret.primary.number
            for owed in secret.revocations
        )
    ]


def check_change(
    view: View, name: str, before: Mapping[str, str], after: Mapping[str, str]
) -> None:
    """Raise Conflict if the hook's new fields would strand a password that it has set.

    `before` is empty if the hook's description is not known, as after restoring an old backup.
    """
    for user in (secret.name for secret in list_users(view, name)):
        for field, value in {"secret": user, **before}.items():
            if field in _FIXED and after[field] != value:
                raise Conflict(
                    f"secret {user!r} uses hook {name!r} or waits for it to revoke a version, so "
                    f"its {field} must stay {value!r}; for another one, give the file a new name"
                )


def check_removal(view: View, name: str) -> None:
    """Raise Conflict if a secret needs the hook `name`."""
    for user in list_users(view, name):
        if hook_of(user) == name:
            raise Conflict(
                f"secret {user.name!r} uses hook {name!r}; first run "
                f"`strongroom secret update {user.name} --rotate-every-rm --hook-rm`"
            )
        raise Conflict(
            f"hook {name!r} has yet to revoke a version of secret {user.name!r}; see "
            f"`strongroom secret rotation {user.name}`"
        )
