"""Creates the secrets, configs and services for an adopted compose project.

A label marks the objects that belong to the project. Its value is derived from the private key of
the operator who first adopted the project. An object without that mark is never changed, even if it
has the expected name.

Adoption must not change a service's password. So an existing secret is reused only if its value is
known to equal that password.
"""

import socket
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from strongroom.cluster.cli.secrets.new_versions import warn_if_exposed
from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.service_changes import update_request
from strongroom.cluster.features.adopt.moves import Adoption, Move
from strongroom.cluster.features.adopt.originals import Original
from strongroom.cluster.features.adopt.planning import Plan
from strongroom.cluster.features.adopt.rotation import Rotation
from strongroom.cluster.features.imports import ownership
from strongroom.cluster.features.imports.imported_values import ImportedValues, Value, is_imported
from strongroom.cluster.pki.key_digest import digest_with_key
from strongroom.cluster.protocol import errors, read_once
from strongroom.cluster.protocol.api import configs, secrets, services
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.nodes import inspect_node, list_nodes
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wrapper_files import EXEC_FILE

LABEL: Final = "adopted"


def choose_node(connection: Connection, named: str | None) -> str:
    """Return the name of the node that runs on this machine.

    The name is `named` (the value of `--node`), and defaults to the host name. Without `--node`, a
    cluster's only node is accepted under any name. Raises NodeNotFound if no node matches.
    Deployers cannot list nodes, so for them the name is not checked.
    """
    wanted = named or socket.gethostname()
    try:
        found = [node for page in connection.pages(list_nodes()) for node in page["nodes"]]
    except errors.PermissionDenied:
        return wanted  # a deployer
    nodes = [node["name"] for node in found if node.get("state") != "evicted"]
    if wanted in nodes:
        return wanted
    if named is None and len(nodes) == 1:
        return nodes[0]
    raise errors.NodeNotFound(
        f"there is no node {wanted}; add --node with this machine's name in `strongroom node ls`"
    )


def can_restart_containers(connection: Connection, node: str) -> bool:
    """Return whether the agent of `node` is known to be able to restart containers.

    Otherwise it might refuse a volume that asks for restarts, and the container could not start.
    """
    try:
        return connection.send(inspect_node(node)).get("restarts_containers", False)
    except errors.PermissionDenied, errors.NotFound:  # a deployer, or a node that was removed
        return False


def derive_owner(connection: Connection, project: str, node: str, directory: Path) -> str:
    """Return the label value that marks objects as belonging to a compose project.

    The value is derived from the operator's private key, so a repeated run gets the same value.
    """
    digest = digest_with_key(connection.context.key_pem, f"adopted {project} {node} {directory}")
    return f"{project[:64]}@{digest[:10].hex()}"


def is_owned(labels: Mapping[str, str], owner: str) -> bool:
    """Return whether a secret, config or service with `labels` belongs to a compose project.

    `owner` is the project's label value, from `derive_owner`.
    """
    return labels.get(LABEL) == owner


class Objects:
    """Checks and creates the secrets, configs and services that a `compose adopt` plan needs."""

    def __init__(
        self,
        connection: Connection,
        plan: Plan,
        labels: Mapping[str, str],
        rotations: Sequence[Rotation] = (),
    ) -> None:
        """Fetch the cluster's existing secrets, configs and services, to compare with `plan`.

        Newly created objects will get `labels`. The advice in `rotations` determines which secrets
        also get a label that warns against rotating them. New encryption keys keep more old values.
        """
        self._given = labels
        self._connection, self._adoption = connection, plan.adoption
        self._values = {
            credential.secret: SecretBytes(credential.value.encode(errors="surrogateescape"))
            for credential in plan.new
        }
        self._changed = {credential.service for credential in plan.new} | {*plan.repaired}
        self._merges = plan.merges
        self._read_once = {
            rotation.secret: rotation.kind
            for rotation in rotations
            if rotation.kind in {read_once.PASSWORD, read_once.KEY}
        }
        pages = connection.pages
        existing_secrets = _fetch_secrets(connection)
        self._secrets = {secret["name"].lower(): secret for secret in existing_secrets}
        self._imported = ImportedValues(connection)
        existing_configs = [
            config for page in pages(configs.list_configs()) for config in page["configs"]
        ]
        self._services = {
            service["name"].lower(): service
            for page in pages(services.list_services())
            for service in page["services"]
        }
        self._labels = {
            "secret": {secret["name"].lower(): secret["labels"] for secret in existing_secrets},
            "config": {config["name"].lower(): config["labels"] for config in existing_configs},
            "service": {
                name: service["spec"]["labels"] for name, service in self._services.items()
            },
        }
        """The labels of existing objects, by object type and then by lower-case name."""

    def find_unlabelled(self) -> list[str]:
        """Return the existing secrets that should have the read-once label, but lack it.

        The label marks a value that a program reads only once, such as a database's initial
        password. It makes a rotation of the secret print a warning.
        """
        return [
            name
            for name in self._read_once
            if self._exists("secret", name)
            and read_once.LABEL not in self._labels["secret"][name.lower()]
        ]

    def find_changed(self, originals: Sequence[Original]) -> list[str]:
        """Return the secrets whose value was edited in the project's files after it was stored.

        Secrets that have been rotated are skipped.
        """
        values = {}
        for original in originals:
            secret = self._secrets.get(original.secret.lower())
            if secret and len(secret["versions"]) == 1 and is_imported(secret):
                value = SecretBytes(original.value.encode(errors="surrogateescape"))
                values[secret["name"]] = secret, value
        return sorted(values.keys() - self._imported.find_unchanged(values.values()))

    def find_lacking_script(self, *, refused: bool = False) -> list[Move]:
        """Return the adopted services whose helper script is missing or outdated.

        The script gives the secrets to commands that are run with `docker compose exec`.

        A service with a health or on-change command is not given new files, because that command
        could leak them. Such services are omitted by default. With `refused`, only they are
        returned.
        """
        lacking = []
        for move in self._adoption.moves:
            found = self._services.get(move.name.lower())
            if found and move.service not in self._changed and self._lacks_script(move, found):
                refusal = ownership.explain_commands(move.name, found["spec"], _references(move))
                if bool(refusal) == refused:
                    lacking.append(move)
        return lacking

    def _lacks_script(self, move: Move, service: services.Service) -> bool:
        script = move.templates().get(EXEC_FILE)
        present = {old["target"]: old["source"] for old in service["spec"]["references"]}
        missing = {reference.target for reference in _references(move)} - present.keys()
        if missing or script is None:
            return script is not None and missing == {EXEC_FILE}
        source = present[EXEC_FILE]
        labels = self._labels["config"].get(source.lower(), {})
        return source != move.config_name(script) and is_owned(labels, self._adoption.owner)

    def check(self) -> None:
        """Raise ClusterError if the cluster's existing objects conflict with the plan.

        For example, a needed name may be taken, or an earlier run's secret may have been removed.
        """
        for move in self._adoption.moves:
            self._require_own("service", move.name, is_new=move.service in self._changed)
            if found := self._services.get(move.name.lower()):
                self._check_references(move, found)
            for template in self._new_templates(move).values():
                self._require_own("config", move.config_name(template), is_new=True)
            for name in move.secret_files().values():
                self._require_own("secret", name, is_new=name in self._values)
        present = {
            name: (self._secrets[name.lower()], value)
            for name, value in self._values.items()
            if self._exists("secret", name)
        }
        unchanged = self._imported.find_unchanged(present.values())
        for name in present:
            if name not in unchanged:
                raise errors.AlreadyExists(
                    f"secret {name} is this project's, but is not known to have the value in the "
                    "files; choose a new name with --secret-name, or remove the secret"
                )

    def _check_references(self, move: Move, service: services.Service) -> None:
        spec = service["spec"]
        for reference in spec["references"]:
            if reference["source"] in self._merges and reference["version"] != "primary":
                raise errors.InvalidRequest(
                    f"service {move.name} pins a version of {reference['source']}; remove the pin"
                )
        if refusal := ownership.explain_commands(
            move.name, spec, self._updated_references(move, service)
        ):
            raise errors.AlreadyExists(refusal)

    def _new_templates(self, move: Move) -> dict[str, str]:
        if move.service in self._changed:
            return move.templates()
        is_lacking = move in self.find_lacking_script()
        return {EXEC_FILE: move.templates()[EXEC_FILE]} if is_lacking else {}

    def _updated_references(self, move: Move, service: services.Service) -> list[ReferenceDraft]:
        """Return the references that the existing `service` needs in order to match `move`.

        New templates are added. A reference to a merged secret is redirected to that secret's
        replacement. Everything else is preserved, including operators' changes.
        """
        templates = self._new_templates(move)
        by_target = {
            reference.target: reference
            for reference in _references(move)
            if move.service in self._changed or reference.target in templates
        }
        for old in service["spec"]["references"]:
            source, target = old["source"], old["target"]
            if not old.get("config"):
                by_target[target] = ReferenceDraft(source=self._merges.get(source, source)).over(
                    old
                )
            elif target not in by_target:
                by_target[target] = ReferenceDraft(source=source).over(old)
        return list(by_target.values())

    def create(self) -> dict[str, int]:
        """Create the missing secrets, configs and services, and update changed services.

        Returns the spec number of each created or updated service, by name.
        """
        labels = {**self._given, LABEL: self._adoption.owner}
        warnings = {name: {read_once.LABEL: kind} for name, kind in self._read_once.items()}
        # Values first: if the managers refuse to import them, nothing has changed.
        missing = [
            Value(name, value, labels=_as_pairs(warnings.get(name, {}) | labels))
            for name, value in self._values.items()
            if not self._exists("secret", name)
        ]
        with closing(self._imported.store(missing)) as responses:
            for secret, response in zip(missing, responses, strict=True):
                if response is None:  # its labels hide it from this operator
                    raise _foreign("secret", secret.name)
                warn_if_exposed(response)
        for name in self.find_unlabelled():
            self._connection.send(secrets.label_secret(name, body=LabelChange(add=warnings[name])))
        specs = {}
        for move in self._adoption.moves:
            templates = self._new_templates(move)
            is_merged = {*move.secret_files().values()} & {*self._merges.values()}
            if move.service in self._changed or templates or is_merged:
                for template in set(templates.values()):
                    if not self._exists("config", name := move.config_name(template)):
                        config = configs.create_config(
                            body=SecretBytes(template.encode()),
                            name=name,
                            label=_as_pairs(self._config_labels(move, labels)),
                            template_driver="golang",
                        )
                        self._create("config", name, config)
                specs[move.name] = self._declare_service(move, labels)["spec_number"]
        return specs

    def _config_labels(self, move: Move, labels: Mapping[str, str]) -> dict[str, str]:
        """Return the labels for a new config of the service that `move` describes.

        The result is normally `labels`. But a run may only add the helper script to an otherwise
        unchanged service. That config gets the service's own labels, so that the service's team can
        use it.
        """
        is_new = move.service in self._changed
        return dict(labels if is_new else self._labels["service"][move.name.lower()])

    def _declare_service(self, move: Move, labels: Mapping[str, str]) -> services.ServiceChanged:
        found = self._services.get(move.name.lower())
        if found is None:
            body = ServiceDraft(
                name=move.name,
                references=_references(move),
                constraints=[f"node.name=={self._adoption.node}"],
                labels=dict(labels),
            )
            return self._create("service", move.name, services.create_service(body=body))
        changes = ServiceDraft(name=move.name, references=self._updated_references(move, found))
        return self._connection.send(update_request(found, changes))

    def _create[Response](self, kind: str, name: str, request: ApiRequest[Response]) -> Response:
        try:
            return self._connection.send(request)
        except errors.AlreadyExists:  # its labels hide it from this operator
            raise _foreign(kind, name) from None

    def _exists(self, kind: str, name: str) -> bool:
        return name.lower() in self._labels[kind]

    def _require_own(self, kind: str, name: str, *, is_new: bool) -> None:
        labels = self._labels[kind].get(name.lower())
        if labels is None and not is_new:
            raise errors.NotFound(
                f"the override needs {kind} {name}, which this cluster does not show you; check "
                "--context, or see docs/how-to/undo.md#a-removed-secret; while the original values "
                "are in the files, you can also delete the override and begin again"
            )
        if labels is not None and not is_owned(labels, self._adoption.owner):
            raise _foreign(kind, name)
        if is_new and (reason := ownership.explain_conflicting_labels(labels or {}, self._given)):
            raise errors.AlreadyExists(
                f"{kind} {name} {reason}; it stays as it is: give the same --label as before, or "
                "change its labels first"
            )


def _as_pairs(labels: Mapping[str, str]) -> list[str]:
    return [f"{key}={value}" for key, value in labels.items()]


def _references(move: Move) -> list[ReferenceDraft]:
    references = [
        ReferenceDraft(source=secret, target=target)
        for target, secret in move.secret_files().items()
    ]
    references += [
        ReferenceDraft(source=move.config_name(template), target=target, config=True)
        for target, template in move.templates().items()
    ]
    return references


def fetch_own_secrets(connection: Connection, adoption: Adoption) -> dict[str, secrets.Secret]:
    """Fetch the secrets that belong to an adopted compose project, keyed by name."""
    found = _fetch_secrets(connection)
    return {
        secret["name"]: secret for secret in found if is_owned(secret["labels"], adoption.owner)
    }


def _fetch_secrets(connection: Connection) -> list[secrets.Secret]:
    return [
        secret for page in connection.pages(secrets.list_secrets()) for secret in page["secrets"]
    ]


def _foreign(kind: str, name: str) -> errors.AlreadyExists:
    flags = "--prefix or --secret-name" if kind == "secret" else "--prefix"
    return errors.AlreadyExists(
        f"{kind} {name} exists, and was not created for this project; it stays as it is: choose "
        f"other names with {flags}"
    )
