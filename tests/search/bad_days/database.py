"""A database in memory, with a hook that changes its passwords as the built-in hooks do."""

from strongroom.cluster.features.hook_programs.passwords import passwords_of, text_of
from strongroom.cluster.hook.contract import CredentialRefused, HookAction, HookCall
from strongroom.cluster.protocol.errors import HookFailed
from tests.harness.fakes.hooks import CredentialIssuer

FIRST = "first"


class Database(CredentialIssuer):
    """A database that no hook changes. It admits every password while it is up."""

    def __init__(self) -> None:
        super().__init__()
        self.is_up = True
        self.valid = {FIRST}
        self.revoked: set[str] = set()
        """Every password that the hook has revoked, also if it came back later."""
        self.revived: set[str] = set()
        """The passwords that were valid again after their revocation, if only for a moment."""

    def has_one_password(self, _name: str) -> bool:
        return False

    def admits(self, _password: str) -> bool:
        return self.is_up


class HookedDatabase(Database):
    """What the hooks have in common. Subclasses implement the actions that change passwords."""

    def admits(self, password: str) -> bool:
        return self.is_up and password in self.valid

    def _apply_call(self, call: HookCall) -> None:
        if not self.is_up:
            raise HookFailed("the database is down")
        match call.action:
            case HookAction.PREPARE:
                self._prepare(call)
            case HookAction.CONFIRM if text_of(call.new) not in self.valid:
                raise CredentialRefused("the database refuses the new password")
            case HookAction.RETIRE | HookAction.ROLLBACK:
                self._revoke(call)
                self.revoked.add(text_of(call.revoked))
        self.revived |= self.valid & self.revoked

    def _prepare(self, call: HookCall) -> None:
        raise NotImplementedError

    def _revoke(self, call: HookCall) -> None:
        raise NotImplementedError


class SeveralPasswords(HookedDatabase):
    """Mirrors the hook type `redis`."""

    def _prepare(self, call: HookCall) -> None:
        self.valid.add(text_of(call.new))
        if not call.previous.is_revoked:
            self.valid.update(passwords_of([call.previous]))

    def _revoke(self, call: HookCall) -> None:
        password = text_of(call.revoked)
        if password in self.valid and call.action is HookAction.ROLLBACK:
            self.valid.update(passwords_of([call.previous]))
        self.valid.discard(password)


class SinglePassword(HookedDatabase):
    """Mirrors the hook type `postgresql-one-role`."""

    def has_one_password(self, _name: str) -> bool:
        return True

    def _prepare(self, call: HookCall) -> None:
        self.valid = {text_of(call.new)}

    def _revoke(self, call: HookCall) -> None:
        if call.action is HookAction.ROLLBACK:
            self.valid = {text_of(call.previous)}
        if text_of(call.revoked) in self.valid:
            raise HookFailed("it is still the one password of the role")


DATABASES = {"no-hook": Database, "several": SeveralPasswords, "single": SinglePassword}
