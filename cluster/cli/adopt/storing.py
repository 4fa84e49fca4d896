"""Creates the secrets, configs and services of an adoption, and touches nothing of others.

A name is not ownership. An object is this project's only if it has the label `LABEL` with the
adoption's owner, which nobody can compute without the key of the operator who began it. An existing
secret goes to a further service only if it is known to have that service's value.
"""

import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from strongroom.cluster.cli.adopt.moves import Adoption, Move
from strongroom.cluster.cli.adopt.planning import Plan
from strongroom.cluster.cli.importing import has_value
from strongroom.cluster.cli.secret_versions import warn_if_exposed
from strongroom.cluster.client.connection import Connection, path_of
from strongroom.cluster.pki.value_mark import marked, salt_of
from strongroom.cluster.protocol.answers import Answer, nested, number, rows, text
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    NodeNotFound,
    NotFound,
    PermissionDenied,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.system import Entropy

LABEL: Final = "adopted"


def choose_node(connection: Connection, named: str | None) -> str:
    """Return this machine's name in the cluster."""
    wanted = named or socket.gethostname()
    try:
        found = connection.rows("/v1/nodes", "nodes")
    except PermissionDenied:
        return wanted  # a deployer
    nodes = [text(one, "name") for one in found if one.get("state") != "evicted"]
    if wanted in nodes:
        return wanted
    if named is None and len(nodes) == 1:
        return nodes[0]
    raise NodeNotFound(
        f"there is no node {wanted}; add --node with this machine's name in `strongroom node ls`"
    )


def derive_owner(connection: Connection, project: str, node: str, directory: Path) -> str:
    """Return the value of `LABEL`; an interrupted run gets the same one again."""
    mark = salt_of(connection.context.key_pem, f"adopted {project} {node} {directory}")
    return f"{project[:64]}@{mark[:10].hex()}"


def is_owned(found: Answer, owner: str) -> bool:
    """Return whether a secret, config or service's spec is this project's."""
    return nested(found, "labels").get(LABEL) == owner


class Objects:
    """The objects that a plan needs, compared with those of the cluster."""

    def __init__(self, connection: Connection, plan: Plan) -> None:
        self._connection, self._adoption = connection, plan.adoption
        self._values = {
            one.secret: SecretBytes(one.value.encode(errors="surrogateescape")) for one in plan.new
        }
        self._changed = {one.service for one in plan.new}
        self._existing = {
            kind: {
                text(one, "name").lower(): one
                for one in connection.rows(f"/v1/{kind}s", f"{kind}s")
            }
            for kind in ("secret", "config", "service")
        }

    def check(self) -> None:
        """Raise ClusterError if an object is in the way, or one of an earlier run is gone."""
        for move in self._adoption.moves:
            self._require_own("service", move.name, is_new=move.service in self._changed)
            for template in move.templates().values():
                if move.service in self._changed:
                    self._require_own("config", move.config_name(template), is_new=True)
            for name in move.secret_files().values():
                self._require_own("secret", name, is_new=name in self._values)
        for name, value in self._values.items():
            if self._find("secret", name) and not has_value(self._connection, name, value):
                raise AlreadyExists(
                    f"secret {name} is this project's, but is not known to have the value in the "
                    "files; choose a new name with --secret-name, or remove the secret"
                )

    def create(self, labels: Mapping[str, str]) -> dict[str, int]:
        """Create what is missing; return the spec's number of each service that has to wait."""
        labels = {**labels, LABEL: self._adoption.owner}
        query = [("label", f"{key}={value}") for key, value in labels.items()]
        for name, value in self._values.items():
            if not self._find("secret", name):
                request_id = marked(Entropy().id(), self._connection.context.key_pem, name, value)
                warn_if_exposed(self._post("secret", name, None, query, value, request_id))
        specs = {}
        for move in self._adoption.moves:
            if move.service in self._changed:
                for template in set(move.templates().values()):
                    if not self._find("config", name := move.config_name(template)):
                        driver = [*query, ("template_driver", "golang")]
                        self._post("config", name, None, driver, SecretBytes(template.encode()))
                specs[move.name] = number(self._declare_service(move, labels), "spec_number")
        return specs

    def _declare_service(self, move: Move, labels: Mapping[str, str]) -> Answer:
        references: list[Answer] = [
            {"source": secret, "target": target} for target, secret in move.secret_files().items()
        ]
        references += [
            {"source": move.config_name(template), "target": target, "config": True}
            for target, template in move.templates().items()
        ]
        found = self._find("service", move.name)
        if found is None:
            draft: Answer = {
                "name": move.name,
                "references": references,
                "constraints": [f"node.name=={self._adoption.node}"],
                "labels": dict(labels),
            }
            return self._post("service", move.name, draft, [])
        # What operators have set since stays; only templates are replaced.
        spec = {**nested(found, "spec"), "name": move.name}
        by_target = {one["target"]: one for one in references}
        for one in rows(spec, "references"):
            if not one.get("config") or one["target"] not in by_target:
                by_target[one["target"]] = one
        spec["references"] = list(by_target.values())
        if spec.get("replicas") is None:
            spec.pop("replicas", None)
        update = {"spec": spec, "expected_spec_number": number(found, "spec_number")}
        path = f"{path_of('services', move.name)}?skip_same=true"
        return self._connection.write("PUT", path, update)

    def _post(
        self,
        kind: str,
        name: str,
        content: Answer | None,
        query: list[tuple[str, str]],
        value: SecretBytes | None = None,
        request_id: str | None = None,
    ) -> Answer:
        query = query if content else [("name", name), *query]
        try:
            return self._connection.write(
                "POST", f"/v1/{kind}s", content, query=query, value=value, request_id=request_id
            )
        except AlreadyExists:  # its labels hide it from this operator
            raise _foreign(kind, name) from None

    def _find(self, kind: str, name: str) -> Answer | None:
        return self._existing[kind].get(name.lower())

    def _require_own(self, kind: str, name: str, *, is_new: bool) -> None:
        found = self._find(kind, name)
        if found is None and not is_new:
            raise NotFound(
                f"the override needs {kind} {name}, which this cluster does not show you; check "
                "--context, or restore a backup; while the original values are in the files, you "
                "can also delete the override and begin again"
            )
        if found is not None:
            labelled = nested(found, "spec") if kind == "service" else found
            if not is_owned(labelled, self._adoption.owner):
                raise _foreign(kind, name)


def fetch_own_secrets(connection: Connection, adoption: Adoption) -> dict[str, Answer]:
    """Return the adoption's secrets by name."""
    found = connection.rows("/v1/secrets", "secrets")
    return {text(one, "name"): one for one in found if is_owned(one, adoption.owner)}


def _foreign(kind: str, name: str) -> AlreadyExists:
    flags = "--prefix or --secret-name" if kind == "secret" else "--prefix"
    return AlreadyExists(
        f"{kind} {name} exists, and was not created for this project; it stays as it is: choose "
        f"other names with {flags}"
    )
