"""Lists the fields that the audit log may show, and writes them as users type them. Pure.

Auditors read the log, and exports leave the cluster. But a record can hold a key, the digest of a
value, or a command with a password in it. So only the fields in `SETTINGS` are ever read, and those
that may contain a password are wrapped in `Hidden`. A test fails if a record gets a field that is
neither listed here nor excluded there. `record_changes` does the comparing.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from strongroom.cluster.control.rules.identity.trust_tokens import TRUST_PREFIX
from strongroom.cluster.control.rules.secrets.generators import is_format
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.directory import DirectoryDraft
from strongroom.cluster.protocol.api.sign_on import SignOnDraft
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.parsing import format_duration
from strongroom.cluster.seal.offline_key import key_id
from strongroom.cluster.store.records import cluster, hooks, members, secrets, services, signing
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.directory import Directory


@dataclass(frozen=True, slots=True)
class Hidden:
    """A command, URL or format, of which the log says only that it was set, changed or removed."""

    content: object = field(repr=False)


type Shown = Mapping[str, str | Hidden]
"""The values of a flag. A repeatable flag has several; the key says which replaces which."""


def _show(value: object) -> Shown:
    if value is None or value == "":
        return {}
    if isinstance(value, dict):
        return {key: f"{key}={item}" for key, item in value.items()}
    if isinstance(value, tuple):
        return {item: item for item in value}
    if isinstance(value, bool):
        return {"": "yes" if value else "no"}
    return {"": format_duration(value) if isinstance(value, float) else str(value)}


def _hide(value: object) -> Shown:
    return {"": Hidden(value)} if value else {}


def _show_time(unix_s: float | None) -> Shown:
    return {"": iso_time(unix_s)} if unix_s else {}


def _show_generator(generator: str) -> Shown:
    return _hide(generator) if is_format(generator) else _show(generator)


def _show_failure(error: str) -> Shown:
    """Return the step and the kind of a hook's failure, without a cause that may quote a server."""
    return _show(":".join(error.partition(";")[0].split(":")[:2]))


def _show_hook_fields(fields: dict[str, str]) -> Shown:
    return _show({key: text for key, text in fields.items() if not key.endswith("_file")})


def _hide_file(name: str, files: Mapping[str, object]) -> Shown:
    return _hide(files.get(name))


def _show_levels(levels: Mapping[str, members.Level]) -> Shown:
    return {name: f"{name}:{level}" for name, level in levels.items()}


def _show_newest(serials: tuple[str, ...]) -> Shown:
    return {"": serials[0]} if serials else {}


def _show_unlock_keys(keys: tuple[cluster.UnlockKeyEntry, ...]) -> Shown:
    return {key.name: f"{key.name}:{key_id(key.public_key)}" for key in keys}


def _show_revocations(owed: tuple[secrets.OwedRevocation, ...]) -> Shown:
    return _show(tuple(f"{revocation.version}:{revocation.hook}" for revocation in owed))


def _show_references(references: tuple[services.SecretReference, ...], *, config: bool) -> Shown:
    return {ref.target: _format_reference(ref) for ref in references if ref.config is config}


def _format_reference(reference: services.SecretReference) -> str:
    """Return a reference in the syntax of `--secret`, without the options that have defaults."""
    usual = services.SecretReference(reference.secret_id, reference.source, reference.source)
    options = {
        "target": None if reference.target == usual.target else reference.target,
        "uid": reference.uid,
        "gid": reference.gid,
        "mode": None if reference.mode == usual.mode else f"{reference.mode:04o}",
        "version": reference.version,
        "on-lease-loss": None if reference.on_lease_loss is usual.on_lease_loss else "wipe",
        "lease": reference.lease_s and format_duration(reference.lease_s),
    }
    given = [f"{name}={value}" for name, value in options.items() if value is not None]
    given += ["previous"] if reference.previous else []
    return ",".join((f"source={reference.source}", *given)) if given else reference.source


class Setting(NamedTuple):
    """A field of a record, and how the audit log shows it."""

    field: str
    flag: str
    """The name of the flag that sets the field, or `PART`."""
    show: Callable[[Any], Shown] = _show
    default: object = msgspec.NODEFAULT
    """The flag's default, if the record does not declare it."""


PART: Final = ""
"""In place of a flag, says that the field holds a struct with its own entry in `SETTINGS`."""


def _plain(fields: str, prefix: str = "") -> list[Setting]:
    """Return the settings of fields that are named like their flags, such as `overlap_s`."""
    return [
        Setting(name, prefix + name.removesuffix("_s").replace("_", "-")) for name in fields.split()
    ]


_LABELS: Final = Setting("labels", "label")
_GENERATOR: Final = Setting("generator", "generate", _show_generator)
_SERIAL: Final = Setting("serials", "certificate", _show_newest)
_CERTIFICATE: Final = (_SERIAL, Setting("not_after", "certificate-expires", _show_time))

SETTINGS: Final[Mapping[type[msgspec.Struct], tuple[Setting, ...]]] = {
    secrets.SecretRecord: (
        _LABELS,
        *_plain("keep overlap_s owner_decides"),
        Setting("confined_to", "confine"),
        Setting("schedule", PART),
        Setting("queued", "queued-rotation", lambda queued: _show(queued and queued.operation)),
        Setting("revocations", "owed-revocation", _show_revocations),
    ),
    secrets.RotationSchedule: (
        _GENERATOR,
        *_plain("length hook"),
        Setting("every_s", "rotate-every", lambda every_s: _show(every_s or None)),
    ),
    secrets.RotationRecord: (
        _GENERATOR,
        *_plain("length hook overlap_s on_failure version step"),
        Setting("error", "error", _show_failure),
    ),
    secrets.ConfigRecord: (
        _LABELS,
        Setting("template", "template-secret"),
        Setting("template_configs", "template-config"),
    ),
    services.ServiceRecord: (Setting("spec", PART),),
    services.ServiceSpec: (
        Setting("references", "secret", partial(_show_references, config=False)),
        Setting("references", "config", partial(_show_references, config=True)),
        _LABELS,
        Setting("constraints", "constraint"),
        Setting("placement_prefs", "placement-pref", lambda prefs: _show(" ".join(prefs))),
        Setting("replicas", "replicas", lambda count: _show("global" if count is None else count)),
        *_plain("uid gid account certificate logs"),
        *(Setting(part, PART) for part in ("on_change", "update", "health")),
    ),
    services.OnChange: (
        Setting("command", "on-change-command", _hide),
        *_plain("signal timeout_s", "on-change-"),
    ),
    services.UpdatePolicy: (
        *_plain("parallelism delay_s canary monitor_s patience_s", "update-"),
        Setting("on_failure", "update-failure-action"),
    ),
    services.Health: (
        Setting("command", "health-cmd", _hide),
        Setting("url", "health-url", _hide),
        *_plain("process interval_s timeout_s retries", "health-"),
        Setting("replace_after_s", "health-replace"),
    ),
    RolloutRecord: (Setting("state", "rollout"),),
    members.NameRecord: (Setting("kept", "name-reserved", lambda kept: _show(kept is not None)),),
    members.NodeRecord: (
        _LABELS,
        *_plain("availability created_by"),
        Setting("reserved_for", "reserve"),
        *_CERTIFICATE,
    ),
    members.OperatorRecord: (
        *_plain("role"),
        _LABELS,
        Setting("groups", "group"),
        Setting("person", "subject", lambda person: _show(person and person.subject)),
        Setting("waits", "waiting", default=False),
        *_CERTIFICATE,
    ),
    members.JoinTokenRecord: (
        *_plain("role drained"),
        Setting("ttl_s", "ttl", default=TokenDraft.ttl_s),
        Setting("uses_left", "uses", default=TokenDraft.uses),
        Setting("name", "name", lambda name: {} if name.startswith(TRUST_PREFIX) else _show(name)),
        Setting("networks", "network"),
        Setting("reserved_for", "reserve"),
    ),
    members.TeamRecord: (
        Setting("members", "member", _show_levels),
        Setting("groups", "group", _show_levels),
        Setting("grants", "grant", _show_levels),
        Setting("waiting_members", "waiting-member", _show_levels),
        Setting("waiting_groups", "waiting-group", _show_levels),
    ),
    members.ProjectRecord: (*_plain("label max_secrets max_bytes max_services closed"),),
    cluster.ClusterRecord: (
        *_plain("service_ttl_s first_service_id last_service_id"),
        Setting("unlock_keys", "unlock-key", _show_unlock_keys),
        Setting("waiting_unlock_keys", "waiting-unlock-key", _show_unlock_keys),
        Setting("root_rotation", "root-key-rotation", lambda open_: _show(open_ and open_.step)),
    ),
    cluster.AuthorityRecord: (*_plain("active step"),),
    cluster.RecoveryKeyRecord: (*_plain("waiting"),),
    cluster.ManagerRecord: (*_plain("state api_address join_address created_by"), _SERIAL),
    cluster.SignOnRecord: (
        Setting("issuer", "issuer", _hide),
        Setting("authorities", "ca-file", _hide),
        *_plain("client_id admin_group device_codes port client_secret_in_form"),
        Setting("name_claim", "name-claim", default=SignOnDraft.name_claim),
        Setting("groups_claim", "groups-claim", default=SignOnDraft.groups_claim),
        Setting("ttl_s", "ttl", default=SignOnDraft.ttl_s),
        Setting("required_groups", "require-group"),
        Setting("required_domains", "require-domain"),
        Setting("scopes", "scope"),
        Setting("directory", PART),
    ),
    Directory: (
        Setting("urls", "ldap", _hide),
        *_plain("preset base group_base name_attribute reader"),
        *_plain("full_schema person_filter id_attribute"),
        Setting("max_failures", "max-failures", default=DirectoryDraft.max_failures),
    ),
    hooks.HookRecord: (
        Setting("fields", "setting", _show_hook_fields),
        *(
            Setting("files", f"{name}-file", partial(_hide_file, f"{name}_file"))
            for name in ("password", "ca", "certificate", "key")
        ),
        Setting("is_exposed", "waiting"),
    ),
    signing.SigningKeyRecord: (*_plain("operator fingerprint waiting"),),
    signing.ImageSignatureRecord: (
        Setting("digests", "image"),
        Setting("teams", "signed-by"),
        *_plain("signer fingerprint waiting"),
    ),
    signing.SigningPolicyRecord: (Setting("teams", "signed-by", lambda teams: _show((*teams,))),),
}
"""The settings of each record and of its parts. `record_changes` adds the versions of a secret."""
