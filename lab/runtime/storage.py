"""Which storage engine the lab's managers use: etcd if there is a usable one, otherwise SQLite.

SQLite allows one manager only. Steps that need three are then reported as not shown.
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
    """Advice on how to use etcd instead, printed after "To run it, ". Empty on etcd."""
    untested_minor: str = ""
    """The minor version of etcd, such as "3.7", if it is newer than the tested ones."""

    @property
    def manager_flags(self) -> tuple[str, ...]:
        """The flags that `strongroom manager run` needs for this engine."""
        if self.untested_minor:
            return ("--etcd", str(self.etcd), "--allow-untested-etcd", self.untested_minor)
        return ("--etcd", str(self.etcd)) if self.etcd else ()

    def limit_managers(self, managers: tuple[str, ...]) -> tuple[str, ...]:
        """Return only the first manager on SQLite, and all of them on etcd."""
        return managers[:1] if self.engine == "sqlite" else managers


def choose_storage(wanted: str | None, checkout: Path | None) -> Storage:
    """Choose the storage engine; raise LabError if `wanted` is etcd and none is usable.

    The lab holds no real secrets, so it takes a newer etcd if there is no tested one.
    """
    if wanted == "sqlite":
        return Storage("sqlite", why_sqlite="leave out `--engine sqlite`")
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
    return Storage("sqlite", why_sqlite=f"{_GET_ETCD}. At present, {reason}")


def _find_etcd_programs(checkout: Path | None) -> list[Path]:
    """Return the etcd on PATH, then those that `make tools` unpacked."""
    # openSUSE installs it into /usr/sbin, which is not on an ordinary account's PATH.
    on_path = shutil.which("etcd") or shutil.which("/usr/sbin/etcd")
    unpacked = sorted((checkout / ".tools").glob("etcd-*/usr/bin/etcd")) if checkout else []
    return [Path(on_path).absolute(), *unpacked] if on_path else unpacked
