"""An in-memory fake of a rotation hook and of the server whose credentials it changes."""

import asyncio
from dataclasses import dataclass, field

from strongroom.cluster.hook.contract import (
    Credential,
    CredentialRefused,
    HookAction,
    HookCall,
    HookResult,
)
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed


@dataclass(frozen=True)
class RecordedCall:
    """A recorded call of the rotation hook, without the secret values."""

    operation: str
    action: HookAction
    version: int
    previous: int
    active: tuple[int, ...] = ()
    is_previous_revoked: bool = False
    is_routine: bool = True


@dataclass
class CredentialIssuer(Hooks):
    """A fake `Hooks` with one rotation hook, which tracks calls and valid credentials."""

    accepted: set[bytes] = field(default_factory=set)
    calls: list[RecordedCall] = field(default_factory=list)
    seen: set[bytes] = field(default_factory=set)
    """Every secret value that the hook has received."""
    refuses: set[HookAction] = field(default_factory=set)
    """Actions that fail from now on."""
    lost: set[HookAction] = field(default_factory=set)
    """The hook actions that take effect but then report a timeout."""
    unknown: set[str] = field(default_factory=set)
    hangs: asyncio.Event | None = None
    """If this event is given, every call of the hook blocks until it is set."""
    kind: str = "program"
    result: HookResult = field(default_factory=HookResult)
    locks_out: bool = False
    """Whether `prepare` finds that the new credential cannot log in."""

    def check(self, name: str, secret: str = "") -> None:
        """Raise HookFailed if the test has listed the rotation hook `name` in `self.unknown`."""
        if name in self.unknown:
            raise HookFailed(f"there is no hook {name!r} in this manager's hook directory")

    def find_kind(self, name: str) -> str:
        return self.kind if name == "party" else ""

    def listed(self) -> list[tuple[str, str, str]]:
        """List this fake's only rotation hook, which is named `party`."""
        return [("party", self.kind, "")]

    async def call(self, name: str, call: HookCall) -> HookResult:
        """Record and apply a hook call, with the failures that the test has configured."""
        self.check(name)
        versions = call.new.version, call.previous.version, tuple(c.version for c in call.active)
        self.calls.append(
            RecordedCall(
                call.operation, call.action, *versions, call.previous.is_revoked, call.is_routine
            )
        )
        if self.hangs is not None:
            await self.hangs.wait()
        if call.action in self.refuses:
            raise HookFailed("the hook ended with exit status 1")
        self._apply_call(call)
        if call.action in self.lost:
            raise HookFailed("the hook did not end within 30 s; it was killed")
        if self.locks_out and call.action is HookAction.PREPARE:
            raise CredentialRefused("the server refuses the new credential")
        return self.result

    async def test(
        self,
        name: str,
        operation: str,
        secret: str,
        current: Credential | None = None,
        active: tuple[Credential, ...] = (),
    ) -> HookResult:
        """Simulate a rotation hook's self-test, which fails if that action is in `self.refuses`."""
        self.check(name)
        if HookAction.TEST in self.refuses:
            raise HookFailed(f"no right for {secret}")
        return self.result

    def actions(self) -> list[HookAction]:
        """Return the actions of the recorded hook calls, in order."""
        return [call.action for call in self.calls]

    def _apply_call(self, call: HookCall) -> None:
        new = call.new.value.reveal() if call.new.value is not None else b""
        old = call.previous.value.reveal() if call.previous.value is not None else b""
        self.seen |= {new, old, *(active.value.reveal() for active in call.active if active.value)}
        match call.action:
            case HookAction.PREPARE:
                self.accepted.add(new)
            case HookAction.RETIRE:
                self.accepted.discard(old)
            case HookAction.ROLLBACK:
                self.accepted.discard(new)
            case HookAction.CONFIRM:
                assert new in self.accepted
