"""Chooses the lab's storage engine: etcd if a usable etcd is installed, otherwise SQLite.

SQLite supports only one manager. On SQLite, the lab skips the steps that need three managers, and
marks them as NOT SHOWN.
"""

import asyncio
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from strongroom.cluster.engine.etcd_member import find_untested_minor
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.lab.terminal.shell import LabError

NEEDS_THREE_MANAGERS = "this needs three managers, and so etcd"
_GET_ETCD = (
    "put etcd on PATH: the package is etcd-server on Debian and Ubuntu, and etcd on most other "
    "systems"
)


@dataclass(frozen=True, slots=True)
class Storage:
    """The storage engine that a lab uses."""

    engine: Literal["etcd", "sqlite"] = "etcd"
    etcd: Path | None = None
    """The path of etcd; None on SQLite, or if the managers locate etcd themselves."""
    why_sqlite: str = ""
    """Advice on how to switch from SQLite to etcd; empty if the lab already uses etcd.

    An example is "leave out `--engine sqlite`".
    """
    untested_minor: str = ""
    """The version of etcd, such as "3.8", if it is too new to have been tested.

    The managers then need `--allow-untested-etcd`. Empty for a tested version.
    """
    etcd_state: Literal["present", "missing", "unusable"] = "present"
    """Whether this machine has etcd, even if the lab was told to use SQLite."""

    @property
    def manager_flags(self) -> tuple[str, ...]:
        """The flags that `strongroom manager run` needs for this engine."""
        if self.untested_minor:
            return ("--etcd", str(self.etcd), "--allow-untested-etcd", self.untested_minor)
        return ("--etcd", str(self.etcd)) if self.etcd else ()

    def limit_managers(self, managers: tuple[str, ...]) -> tuple[str, ...]:
        """Return the managers to start: all of `managers` with etcd, only the first with SQLite."""
        return managers[:1] if self.engine == "sqlite" else managers


def choose_storage(wanted: str | None, checkout: Path | None) -> Storage:
    """Choose the lab's storage engine: etcd if possible, and otherwise SQLite.

    `wanted` is the value of `--engine`, which forces the choice. Raises LabError if it demands etcd
    and no usable etcd is found.

    A tested etcd version is preferred. A newer version is also accepted, because the lab holds no
    real secrets.
    """
    if wanted == "sqlite":
        return Storage(
            "sqlite",
            why_sqlite="leave out `--engine sqlite`",
            etcd_state="present" if _find_etcd_programs(checkout) else "missing",
        )
    refusals = []
    untested = []
    for program in _find_etcd_programs(checkout):
        try:
            minor = asyncio.run(find_untested_minor(program))
        except (ClusterError, OSError) as error:
            refusals.append(f"{program} cannot be used ({error})")
            continue
        if not minor:
            return Storage("etcd", program)
        untested.append(Storage("etcd", program, untested_minor=minor))
    if untested:
        return untested[0]
    reason = refusals[0] if refusals else "etcd is not installed"
    if wanted == "etcd":
        raise LabError(f"{reason}; {_GET_ETCD}")
    return Storage(
        "sqlite",
        why_sqlite=f"{_GET_ETCD}. At present, {reason}",
        etcd_state="unusable" if refusals else "missing",
    )


def _find_etcd_programs(checkout: Path | None) -> list[Path]:
    """Return the paths of the available etcd programs, in order of preference.

    The system's etcd comes first, followed by the copies that `make tools` unpacked in `checkout`.
    """
    # openSUSE installs it into /usr/sbin, which is not on an ordinary account's PATH.
    on_path = shutil.which("etcd") or shutil.which("/usr/sbin/etcd")
    unpacked = sorted((checkout / ".tools").glob("etcd-*/usr/bin/etcd")) if checkout else []
    return [Path(on_path).absolute(), *unpacked] if on_path else unpacked
