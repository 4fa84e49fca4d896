"""The desired state of the node under test: some secrets, and two services that use them.

This state determines both what the agent is sent, and which files the test expects. An edit that a
real manager would refuse is ignored, so that any subset of a test's steps can be replayed.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

from strongroom.cluster.protocol import wire
from tests.search.node_model.model import File
from tests.search.node_model.witnesses import ACCOUNTS

SERVICES: Final = ("web", "other")
SECRETS: Final = ("a", "b", "c", "d", "e")
TARGETS: Final = ("x", "y", "z")
TEMPLATES: Final = ("env", "ini")
CERTIFICATE_MODES: Final = {"tls.key": 0o400, "tls.crt": 0o440, "ca.crt": 0o440}
PEM: Final = "PEM"
"""The placeholder for the content of certificate files, which the model cannot predict."""
MARK: Final = "secret-"
"""The text that every secret value contains, so that a leak can be recognised."""
NODE_LEASE_S: Final = 60.0
LEASES_S: Final = {"none": inf, "30s": 30.0, "default": NODE_LEASE_S, "90s": 90.0}


@dataclass(frozen=True)
class Reference:
    secret: str = ""
    inserts: tuple[str, ...] = ()
    """The names of the secret files whose values are inserted into this template.

    Empty if the reference is not a template.
    """
    uid: int | None = None
    gid: int | None = None
    mode: int = 0o440
    lease: str = "none"
    has_previous: bool = False


@dataclass
class Service:
    service_id: str
    has_certificate: bool
    references: dict[str, Reference] = field(default_factory=dict)
    _specs: list[tuple[bool, dict[str, Reference]]] = field(default_factory=list)

    def number_spec(self) -> int:
        """Return the version number of the service's spec, which rises with each change."""
        spec = self.has_certificate, dict(self.references)
        if spec not in self._specs[-1:]:
            self._specs.append(spec)
        return len(self._specs)


class Catalogue:
    def __init__(self) -> None:
        self.services: dict[str, Service] = {}
        self._versions = dict.fromkeys(SECRETS, 1)
        self._spoiled: set[tuple[str, int]] = set()
        self._created = 0

    # --- edits ----------------------------------------------------------------------------------

    def create(self, service: str, certificate: str = "") -> None:
        self._created += 1
        self.services.setdefault(service, Service(f"{service}{self._created}", bool(certificate)))

    def remove(self, service: str) -> None:
        self.services.pop(service, None)

    def certificate(self, service: str, wanted: str) -> None:
        if service in self.services:
            self.services[service].has_certificate = wanted == "on"

    def attach(self, service: str, target: str, secret: str, lease: str = "none") -> None:
        references = self.get_references(service)
        if all(reference.secret != secret for reference in references.values()):
            references[target] = Reference(secret, lease=lease)

    def swap(self, service: str, target: str, secret: str, lease: str = "none") -> None:
        if target in self.get_references(service):
            self.attach(service, target, secret, lease)

    def detach(self, service: str, target: str) -> None:
        """Remove a file from a service, and from the templates that insert it."""
        references = self.get_references(service)
        references.pop(target, None)
        for name in TEMPLATES:
            if name in references:
                self.template(service, name, *references[name].inserts)

    def template(self, service: str, target: str, *inserts: str) -> None:
        references = self.get_references(service)
        old = references.pop(target, Reference())
        if present := tuple(name for name in inserts if name in references):
            references[target] = replace(old, inserts=present)

    def rotate(self, *secrets: str) -> None:
        for secret in secrets:
            self._versions[secret] += 1

    def spoil(self, secret: str) -> None:
        """Rotate `secret` to a value that is not JSON, so that templates using it fail."""
        self.rotate(secret)
        self._spoiled.add((secret, self._versions[secret]))

    def chown(self, service: str, target: str, user: str, group: str) -> None:
        ids = {**ACCOUNTS, "root": 0, "-": None}
        self._edit(service, target, uid=ids[user], gid=ids[group])

    def chmod(self, service: str, target: str, mode: str) -> None:
        self._edit(service, target, mode=int(mode, 8))

    def lease(self, service: str, target: str, lease: str) -> None:
        self._edit(service, target, lease=lease)

    def previous(self, service: str, target: str, wanted: str) -> None:
        self._edit(service, target, has_previous=wanted == "on")

    def _edit(self, service: str, target: str, **changes: object) -> None:
        if target in (references := self.get_references(service)):
            references[target] = replace(references[target], **changes)

    # --- descriptions ---------------------------------------------------------------------------

    def get_references(self, service: str) -> dict[str, Reference]:
        return self.services[service].references if service in self.services else {}

    def has_failing_template(self, service: str) -> bool:
        references = self.get_references(service)
        secrets = (references[name].secret for ref in references.values() for name in ref.inserts)
        return any((secret, self._versions[secret]) in self._spoiled for secret in secrets)

    def get_value(self, source: str, version: int) -> str:
        if source not in SECRETS:
            names = source.split("-")[1:]
            return " ".join([source, *(f'{{{{ secret "{name}" | field "v" }}}}' for name in names)])
        text = f"{MARK}{source}{version}"
        return text if (source, version) in self._spoiled else f'{{"v":"{text}"}}'

    def list_files(self, name: str) -> list[File]:
        if (service := self.services.get(name)) is None:
            return []
        account, files, texts = ACCOUNTS[name], {}, {}
        for target, source, version, reference in self._list_versions(service):
            texts[target] = f"{MARK}{source}{version}"
            rendered = " ".join([source, *(texts[inserted] for inserted in reference.inserts)])
            files[target] = File(
                service.service_id,
                target,
                source,
                rendered if reference.inserts else self.get_value(source, version),
                account if reference.uid is None else reference.uid,
                account if reference.gid is None else reference.gid,
                reference.mode,
                LEASES_S[reference.lease],
                tuple(files[inserted] for inserted in reference.inserts),
            )
        for target, mode in CERTIFICATE_MODES.items() if service.has_certificate else ():
            files[target] = File(service.service_id, target, target, PEM, account, account, mode)
        return list(files.values())

    def build_assignment(self, name: str) -> wire.ServiceAssignment:
        service, account, files, inserted = self.services[name], ACCOUNTS[name], [], {}
        for target, source, version, reference in self._list_versions(service):
            own_s = None if reference.lease in {"none", "default"} else LEASES_S[reference.lease]
            lease = reference.lease != "none", own_s
            access = reference.uid, reference.gid, reference.mode
            inserted[target] = wire.Inserted(target, source, version, *lease)
            template = tuple(map(inserted.get, reference.inserts))
            kind = bool(template), template or None
            files.append(wire.FileSpec(target, source, source, version, *access, *lease, *kind))
        identity = service.service_id, name, account, account
        return wire.ServiceAssignment(
            *identity, service.number_spec(), (*files,), certificate=service.has_certificate
        )

    def _list_versions(self, service: Service) -> Iterator[tuple[str, str, int, Reference]]:
        """Yield (file name, secret or template name, version, reference) for each file.

        The plain secrets of `service` come first, and its templates last.
        """
        for target in (*TARGETS, *TEMPLATES):
            if reference := service.references.get(target):
                source = reference.secret or "-".join((target, *reference.inserts))
                version = self._versions.get(source, 1)
                yield target, source, version, reference
                if reference.has_previous and version > 1:
                    yield f"{target}.previous", source, version - 1, reference
