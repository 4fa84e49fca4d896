"""A manager's configuration: a frozen value, read from a TOML file and overridden by flags.

Only this module reads the configuration file and the supervisor's environment variables. Settings
never come from the environment, except that `strongroom dev` moves the default directories.
Reference: docs/reference/config.md.
"""

import os
import re
import shlex
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from datetime import timedelta
from functools import partial
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Final

from strongroom.cluster.host.supervisor import Supervisor
from strongroom.cluster.host.written_files import read_settings_file
from strongroom.cluster.protocol.addresses import API_PORT, JOIN_PORT, Address, is_unspecified
from strongroom.cluster.protocol.dev_paths import get_default_path
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.parsing import duration_s, path

DEFAULT_DATA_DIR: Final = Path(get_default_path("/var/lib/strongroom"))
DEFAULT_RUN_DIR: Final = Path(get_default_path("/run/strongroom"))
_HOST: Final = re.compile(r"[A-Za-z0-9._-]+")


_PORTS: Final = {"api_listen": API_PORT, "join_listen": JOIN_PORT, "peer_listen": 7445}
# Managers serve a network.
_API, _JOIN, _PEER = (Address("0.0.0.0", port) for port in _PORTS.values())  # noqa: S104


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of a manager."""

    name: str
    """The name of the manager, and of its etcd member."""
    advertise: str
    """The host name or IP address at which agents, operators and other managers reach this
    manager."""
    data_dir: Path = DEFAULT_DATA_DIR
    """The directory for the seal file and the storage engine's data; mode 0700."""
    run_dir: Path = DEFAULT_RUN_DIR
    """The directory for sockets; mode 0700."""
    api_listen: Address = _API
    """The listen address for the API and for agents' sessions."""
    join_listen: Address = _JOIN
    """The listen address for joining, for nodes that return with an expired certificate, and for
    health checks. It needs no client certificate."""
    peer_listen: Address = _PEER
    """The listen address for etcd's traffic between managers."""
    peers: tuple[str, ...] = ()
    """The other managers' new hosts, separated by commas, after most managers changed address.
    Ports default to the `peer_listen` port. Needed for one start only.
    """
    metrics_listen: Address | None = None
    """A loopback address for /metrics, /healthz and /readyz, which every local user can read, also
    while the manager is locked. Without it, metrics are served on 7443 only."""
    etcd: Path | None = None
    """The etcd binary; by default the one on PATH."""
    allow_untested_etcd: str | None = None
    """A minor version of etcd, such as "3.8", that may run although it is newer than those tested
    with this release. `strongroom status` reports it as weak."""
    unlock_key_file: Path | None = None
    """A file with the unlock key, which unlocks the manager when it starts. Convenient but weak:
    `strongroom status` reports it."""
    unlock_command: tuple[str, ...] = ()
    """A command that prints the unlock key, such as `/usr/local/bin/unlock-key m1`. It runs without
    a shell, and is retried until the manager is unlocked."""
    hook_directory: Path | None = None
    """The directory of hooks that are programs or HTTPS endpoints. Hooks for databases need none:
    `hook add` stores them in the cluster."""
    hook_timeout_s: float = 30.0
    """Time limit for one call of a hook, in seconds."""
    audit_keep_days: int | None = None
    """Audit export files are deleted when they are this many days older than the newest. By
    default, none is deleted.
    """
    backup_every: timedelta | None = None
    """How often this manager creates a backup in `backup_directory`, such as 24h; 10 minutes to 31
    days. Without it, no backups are scheduled."""
    backup_directory: Path | None = None
    """An existing directory for the scheduled backups."""
    backup_keep: int = 7
    """How many scheduled backups are retained in `backup_directory`. Extra backups after a key
    change, and backups that an increment in that directory needs, are retained in addition.
    """
    backup_command: tuple[str, ...] = ()
    """A command that receives each scheduled backup on its standard input, to store it elsewhere.
    `{name}` in the command is replaced by the file's name. It runs without a shell, with PATH as
    its only environment variable, for at most an hour."""
    backup_reminder: str = "on"
    """"off" stops `status` from reporting values that are in no backup, as a temporary cluster or
    a lab needs none."""
    log_format: str = "json"
    """"json" or "text"."""

    @property
    def audit_keep_s(self) -> float | None:
        """How long audit export files are retained, in seconds."""
        return None if self.audit_keep_days is None else self.audit_keep_days * 86_400.0

    @property
    def api_address(self) -> str:
        """The address at which agents and operators reach the API."""
        return str(Address(self.advertise, self.api_listen.port))

    @property
    def join_address(self) -> str:
        """The address to which new nodes, managers and operators send their join requests."""
        return str(Address(self.advertise, self.join_listen.port))

    @property
    def peer_address(self) -> str:
        """The address at which other etcd members reach this manager's etcd member."""
        return str(Address(self.advertise, self.peer_listen.port))

    @property
    def seal_file(self) -> Path:
        """The manager's local seal file."""
        return self.data_dir / "seal"

    @property
    def engine_dir(self) -> Path:
        """The directory with the storage engine's data."""
        return self.data_dir / "engine"

    @property
    def admin_socket(self) -> Path:
        """The path of the Unix socket through which root on this machine controls the manager."""
        return self.run_dir / "admin.sock"


_PATHS: Final = frozenset(
    {"data_dir", "run_dir", "etcd", "unlock_key_file", "hook_directory", "backup_directory"}
)
_NUMBERS: Final = frozenset({"hook_timeout_s", "audit_keep_days", "backup_keep"})
_BACKUP_EVERY: Final = (timedelta(minutes=10), timedelta(days=31))
_MOST_BACKUPS: Final = 10_000
_LONGEST_HOOK_S: Final = 600
_METRICS_PORT: Final = 7446
_MOST_DAYS: Final = 36_500
_NAMES: Final = frozenset(field.name for field in fields(Config))


def supervisor() -> Supervisor:
    """Return the interface for notifying systemd, as configured by environment variables.

    Call this function only once, at startup.
    """
    return Supervisor.of(os.environ)


def passed_credential(name: str) -> Path | None:
    """Return the file with a credential that systemd passed to this process, if there is one.

    Source: systemd.exec(5), "Credentials".
    """
    directory = os.environ.get("CREDENTIALS_DIRECTORY", "")
    file = Path(directory) / name
    return file if directory and file.is_file() else None


def load(file: Path | None, overrides: Mapping[str, str | None]) -> Config:
    """Load the configuration from a TOML file, and apply the command-line `overrides`.

    Raises InvalidRequest, with the setting's name, if a setting is invalid or unknown. Unknown
    settings are errors so that a misspelt name is not silently ignored.
    """
    settings: dict[str, str] = {}
    if file is not None:
        settings |= _read(file)
    for key, value in overrides.items():
        if value is not None:
            settings[key] = str(_parse_with_name(key, path, value)) if key in _PATHS else value
    unknown = sorted(settings.keys() - _NAMES)
    if unknown:
        raise InvalidRequest(f"unknown setting {unknown[0]}; see docs/reference/config.md")
    missing = sorted({"name", "advertise"} - settings.keys())
    if missing:
        raise InvalidRequest(f"set {' and '.join(missing)} (flags or configuration file)")
    missing = sorted({"backup_every", "backup_directory"} - settings.keys())
    if missing and any(key.startswith("backup_") for key in settings.keys() - {"backup_reminder"}):
        raise InvalidRequest(f"scheduled backups need {' and '.join(missing)} too")
    if {"unlock_command", "unlock_key_file"} <= settings.keys():
        raise InvalidRequest("set unlock_command or unlock_key_file, not both")
    return Config(**{key: _parse_setting(key, value) for key, value in settings.items()})  # type: ignore[arg-type]  # _parse_setting maps by field


def _read(file: Path) -> dict[str, str]:
    try:
        content = tomllib.loads(read_settings_file(file))
    except tomllib.TOMLDecodeError as error:
        raise InvalidRequest(f"{file} is not TOML: {error}") from None
    except ValueError, RecursionError:  # for huge numbers and very deep nesting
        raise InvalidRequest(f"{file} is not TOML") from None
    return {key: _text_of(key, value) for key, value in content.items()}


def _text_of(key: str, value: object) -> str:
    """Convert a setting's TOML value to the string that the equivalent flag would take.

    Numeric settings may be TOML numbers; all other settings must be strings.
    """
    if key not in _NAMES:
        return ""  # `load` refuses the name
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if isinstance(value, str) or (is_number and key in _NUMBERS):
        return str(value)
    raise InvalidRequest(f"setting {key} takes a string; put its value into quotes")


def _parse_with_name[T](key: str, read: Callable[[str], T], value: str) -> T:
    """Return `read(value)`, and prefix any error message with `key`, the setting's name."""
    try:
        return read(value)
    except InvalidRequest as error:
        raise InvalidRequest(f"{key} {error.message}") from None


def _host(text: str) -> str:
    """Parse a host name or an IP address; an IPv6 address may be in brackets."""
    if is_unspecified(text.removeprefix("[").removesuffix("]")):
        raise InvalidRequest(
            f"advertise takes the host under which others reach this manager, not {text}"
        )
    try:
        return str(IPv6Address(text.removeprefix("[").removesuffix("]")))
    except ValueError:
        if _HOST.fullmatch(text) is None:
            raise InvalidRequest(
                "advertise takes a host without a port; the ports are those of the listeners"
            ) from None
        return text


def _parse_peers(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list of `HOST` or `HOST:PORT` addresses."""
    peers = tuple(peer.strip() for peer in text.split(","))
    try:
        for peer in peers:
            _host(Address.parse(peer, _PEER.port).host)
    except InvalidRequest:
        raise InvalidRequest(
            "peers takes the hosts of the other managers, such as 10.1.0.2,10.1.0.3"
        ) from None
    return peers


def _parse_hook_timeout(text: str) -> float:
    """Parse `hook_timeout_s` into seconds; a number without a unit means seconds."""
    found_s = _parse_with_name("hook_timeout_s", duration_s, text)
    if not 1 <= found_s <= _LONGEST_HOOK_S or not found_s.is_integer():
        raise InvalidRequest(f"hook_timeout_s takes 1 to {_LONGEST_HOOK_S} seconds, a whole number")
    return found_s


def _parse_loopback(text: str) -> Address:
    """Parse `metrics_listen`; raise InvalidRequest unless it is a loopback address."""
    address = Address.parse(text, _METRICS_PORT)
    if address.host == "localhost":
        return Address("127.0.0.1", address.port)
    try:
        is_loopback = ip_address(address.host).is_loopback
    except ValueError:  # a name
        is_loopback = False
    if not is_loopback:
        raise InvalidRequest("metrics_listen takes a loopback address, like 127.0.0.1:7446")
    return address


def _parse_minor_version(text: str) -> str:
    """Parse a version such as `3.7` or `3.7.1`, and return only its `MAJOR.MINOR` part."""
    match = re.fullmatch(r"v?([0-9]{1,4})\.([0-9]{1,4})(\.[0-9]{1,4})?", text)
    if match is None:
        raise InvalidRequest("allow_untested_etcd takes a minor version of etcd, such as 3.8")
    return f"{int(match[1])}.{int(match[2])}"


def _parse_days(text: str) -> int:
    """Parse a whole number of days, written as `90` or `90d`."""
    text = text.removesuffix("d")
    if not (text.isascii() and text.isdigit() and 0 < int(text[:9]) <= _MOST_DAYS):
        raise InvalidRequest(f"audit_keep_days takes 1 to {_MOST_DAYS} days, a whole number")
    return int(text)


def _parse_backup_every(text: str) -> timedelta:
    """Parse `backup_every`, the interval between scheduled backups."""
    found = timedelta(seconds=_parse_with_name("backup_every", duration_s, text))
    shortest, longest = _BACKUP_EVERY
    if not shortest <= found <= longest:
        raise InvalidRequest("backup_every takes 10m to 31d, such as 24h")
    return found


def _parse_backup_keep(text: str) -> int:
    """Parse `backup_keep`, the number of backups to retain."""
    if not (text.isascii() and text.isdigit() and 0 < int(text[:9]) <= _MOST_BACKUPS):
        raise InvalidRequest(f"backup_keep takes 1 to {_MOST_BACKUPS} files, a whole number")
    return int(text)


def _parse_command(key: str, text: str) -> tuple[str, ...]:
    """Split a command into arguments as a shell would. `key` is the setting's name."""
    try:
        found = tuple(shlex.split(text))
    except ValueError:  # an open quote
        found = ()
    if not found or "\0" in text:
        raise InvalidRequest(f"{key} takes a program and its arguments; close its quotes")
    if key == "unlock_command" and not found[0].startswith("/"):
        raise InvalidRequest("unlock_command takes the absolute path of its program")
    return found


_READERS: Final[Mapping[str, Callable[[str], object]]] = {
    "name": check_name,
    "advertise": _host,
    "peers": _parse_peers,
    "metrics_listen": _parse_loopback,
    "allow_untested_etcd": _parse_minor_version,
    "unlock_command": partial(_parse_command, "unlock_command"),
    "hook_timeout_s": _parse_hook_timeout,
    "audit_keep_days": _parse_days,
    "backup_every": _parse_backup_every,
    "backup_keep": _parse_backup_keep,
    "backup_command": partial(_parse_command, "backup_command"),
}


def _parse_setting(key: str, value: str) -> object:
    if key in _PORTS:
        return Address.parse(value, _PORTS[key])
    if key in _PATHS:
        return _parse_with_name(key, path, value)
    if key in _READERS:
        return _READERS[key](value)
    if key == "log_format" and value not in {"json", "text"}:
        raise InvalidRequest("log_format is json or text")
    if key == "backup_reminder" and value not in {"on", "off"}:
        raise InvalidRequest("backup_reminder is on or off")
    return value
