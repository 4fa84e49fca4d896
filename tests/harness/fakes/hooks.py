"""A third party behind a hook, in memory: which credentials it accepts, and what it was told."""

import asyncio
from dataclasses import dataclass, field

from strongroom.cluster.hook.contract import (
    Credential,
    CredentialRefused,
    HookAction,
    HookCall,
    HookResult,
)
from strongroom.cluster.hook.directory import HookDirectory
from strongroom.cluster.protocol.errors import HookFailed


@dataclass(frozen=True)
class Told:
    """One call, without its value."""

    operation: str
    action: HookAction
    version: int
    previous: int
    active: tuple[int, ...] = ()


@dataclass
class CredentialIssuer(HookDirectory):
    """A hook directory with one hook, which calls this object instead of a program."""

    accepted: set[bytes] = field(default_factory=set)
    told: list[Told] = field(default_factory=list)
    seen: set[bytes] = field(default_factory=set)
    """Every value it was given."""
    refuses: set[HookAction] = field(default_factory=set)
    """Actions that fail from now on."""
    lost: set[HookAction] = field(default_factory=set)
    """Actions that are carried out, and whose answer is lost."""
    unknown: set[str] = field(default_factory=set)
    hangs: asyncio.Event | None = None
    """No call goes on until it is set."""
    kind: str = "program"
    result: HookResult = field(default_factory=HookResult)
    locks_out: bool = False
    """Whether `prepare` finds that the new credential cannot log in."""

    def check(self, name: str, secret: str = "") -> None:
        """Refuse the names in `unknown`."""
        if name in self.unknown:
            raise HookFailed(f"there is no hook {name!r} in this manager's hook directory")

    def listed(self) -> list[tuple[str, str, str]]:
        """Return one hook."""
        return [("party", self.kind, "")]

    async def call(self, name: str, call: HookCall) -> HookResult:
        """Carry a call out, as often as it comes."""
        self.check(name)
        versions = call.new.version, call.previous.version, tuple(c.version for c in call.active)
        self.told.append(Told(call.operation, call.action, *versions))
        if self.hangs is not None:
            await self.hangs.wait()
        if call.action in self.refuses:
            raise HookFailed("the hook ended with exit status 1")
        self._carry_out(call)
        if call.action in self.lost:
            raise HookFailed("the hook did not end within 30 s; it was killed")
        if self.locks_out and call.action is HookAction.PREPARE:
            raise CredentialRefused("the server refuses the new credential")
        return self.result

    async def test(
        self, name: str, operation: str, secret: str, current: Credential | None = None
    ) -> HookResult:
        """Take the test for what the secret's name says; tell nobody."""
        self.check(name)
        if HookAction.TEST in self.refuses:
            raise HookFailed(f"no right for {secret}")
        return self.result

    def actions(self) -> list[HookAction]:
        """Return what it was told to do, in order."""
        return [told.action for told in self.told]

    def _carry_out(self, call: HookCall) -> None:
        new = call.new.value.reveal() if call.new.value is not None else b""
        old = call.previous.value.reveal() if call.previous.value is not None else b""
        self.seen |= {new, old, *(one.value.reveal() for one in call.active if one.value)}
        match call.action:
            case HookAction.PREPARE:
                self.accepted.add(new)
            case HookAction.RETIRE:
                self.accepted.discard(old)
            case HookAction.ROLLBACK:
                self.accepted.discard(new)
            case HookAction.CONFIRM:
                assert new in self.accepted
