"""What the judge needs from a cluster on which it plays a day.

The service `web` runs on every node, with the secrets `db` and `other`. Its program runs under
`exec --restart-on-change`, and crashes after its start unless it can log in with `db`. It also
crashes if an update has given it the secret `extra`.
"""

from abc import ABC, abstractmethod

from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.store.sealed_store import SealedStore
from tests.search.bad_days.database import DATABASES, FIRST
from tests.search.bad_days.days import Setup

PERIOD_S = 4 * 3_600
"""The period of the schedule of `db`. All other waiting in a day adds up to less."""
LATE_CRASH_S = 14.0
"""Later than `exec` reports a restart as successful, and earlier than it stops watching."""
SLOW_STOP_S = 300.0
"""A container's long grace period. It outlasts a rollout's timeout, and the next step."""


class Stage(ABC):
    """A cluster with its database and programs."""

    store: SealedStore

    def __init__(self, setup: Setup) -> None:
        self.database = DATABASES[setup.hook]()
        self.is_good = {FIRST: True}
        """Whether the program can use a value, for each value that has appeared."""
        self.makes_good_values = False
        """Whether the values that appear from now on are good."""
        self.crashes_late = False
        """Whether a program with a bad value runs, and passes its check, for `LATE_CRASH_S`."""
        self.crashes_with_extra = True
        self.logins: set[str] = set()
        """The values with which a login has succeeded. The judge empties it after each step."""

    def works_with(self, value: str | None) -> bool:
        """Return whether a program that has read `value` can log in now."""
        if value is None:
            return False
        is_good = self.is_good.setdefault(value, self.makes_good_values)
        if works := is_good and self.database.admits(value):
            self.logins.add(value)
        return works

    def open_stored_values(self) -> dict[str, int]:
        """Return the values of `db` that the store can still decrypt, with their versions."""
        view = self.store.view
        secret = view.secret_by_name("db").record
        return {
            self.store.open_value(secret.id, version.number).reveal().decode(): version.number
            for version in secret.versions
            if view.secret_values.version(secret.id, version.number) is not None
        }

    def has_bad_update(self) -> bool:
        spec = self.store.view.service_by_name("web").record.spec
        return self.crashes_with_extra and any(file.target == "extra" for file in spec.references)

    def open_current_value(self) -> str:
        secret = self.store.view.secret_by_name("db").record
        return self.store.open_value(secret.id, secret.primary.number).reveal().decode()

    @abstractmethod
    def run(self, command: str, value: str) -> str:
        """Type `strongroom COMMAND`, and return its error, if any. The file `FILE` has `value`."""

    @abstractmethod
    def list_findings(self) -> list[Finding]:
        """Return what `status` says about services, secrets and rollouts."""

    @abstractmethod
    def read_files(self) -> list[str]:
        """Return the value of `db` in each node's file."""

    @abstractmethod
    def ask_programs(self) -> list[str | None]:
        """Return the value with which each node's program runs, or None if it is down."""

    @abstractmethod
    def switch_program(self, *, on: bool) -> None:
        """Start or stop the first node's program."""

    @abstractmethod
    def change_program(self, *, stop_s: float = 0.0, has_variables: bool = False) -> None:
        """Set how long the first node's program needs to stop, and how it starts from now on."""

    @abstractmethod
    def switch_agent(self, *, on: bool) -> None:
        """Start or stop the first node's agent."""

    @abstractmethod
    def skip(self, seconds: float) -> None:
        """Move the calendar forward."""

    @abstractmethod
    def settle(self) -> None:
        """Wait until no file has changed for longer than a rollout waits for a task."""
