"""`secret import --service`: gives the imported secrets to a service, each under its own key.

Files are only added. What operators have set on the service stays, such as a file's mode or lease.
"""

import shlex
import socket
from collections.abc import Iterator, Mapping

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.service_changes import references_of, update_request
from strongroom.cluster.features.imports.entries import Entry
from strongroom.cluster.features.imports.ownership import explain_lacking_labels
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.api.nodes import inspect_node
from strongroom.cluster.protocol.api.previews import ServicePlan, preview_service
from strongroom.cluster.protocol.api.service_specs import (
    MAX_REFERENCES,
    ReferenceDraft,
    ServiceDraft,
)
from strongroom.cluster.protocol.errors import InvalidName, NotFound, PermissionDenied
from strongroom.cluster.protocol.ids import check_target


class ServiceFiles:
    """The files that an import adds to a service, compared with those that it has."""

    def __init__(
        self,
        connection: Connection,
        name: str,
        entries: Mapping[str, Entry],
        labels: Mapping[str, str],
    ) -> None:
        """`entries`: by the names of their secrets."""
        self._connection, self._name, self._labels = connection, name, labels
        services = (
            one for page in connection.pages(api.list_services()) for one in page["services"]
        )
        self._found = next((one for one in services if one["name"] == name), None)
        self._present = references_of(self._found["spec"]) if self._found else []
        self._imported = set(entries)
        known = {(one.source, one.target) for one in self._present if not one.config}
        self._added = {
            source: entry
            for source, entry in entries.items()
            if (source, entry.target) not in known
        }

    def describe_plan(self) -> str:
        """Return what `store` would do, in the words of the report."""
        if self._found is None:
            return f"service {self._name} new"
        return f"service {self._name} {'changed' if self._added else 'unchanged'}"

    def find_problems(self) -> Iterator[str]:
        """Yield why the service cannot get the files. Raises what its creation would raise."""
        if self._found is None:
            plan = ServicePlan(spec=ServiceDraft(name=self._name, labels=self._labels), is_new=True)
            self._connection.preview(preview_service(self._name, body=plan))
        elif self._added and (reason := self._explain_foreign(self._found)):
            yield reason
        if len(self._present) + len(self._added) > MAX_REFERENCES:
            yield (
                f"a service takes at most {MAX_REFERENCES} files; name the secret entries as KEYs, "
                "and pass ordinary settings with `strongroom-agent exec --env`"
            )
        sources = {one.target: one.source for one in self._present}
        for source, entry in self._added.items():
            try:
                check_target(entry.target)
            except InvalidName:
                yield f"{entry.where}: no file can have its name; rename it, or name the other KEYs"
            if entry.target in sources:
                yield (
                    f"{entry.where}: service {self._name} gets this file from "
                    f"{sources[entry.target]} already; name the other KEYs, or remove that file "
                    f"with `strongroom service update {self._name}`"
                )
            sources[entry.target] = source

    def find_other_files(self, prefix: str) -> dict[str, str]:
        """Return the secrets, by target, that look imported but are not in this import."""
        return {
            one.target: one.source
            for one in self._present
            if one.target and not one.config and one.source not in self._imported
            # With a prefix, an import never names a file as its secret.
            if not prefix or (one.source.startswith(prefix) and one.target != one.source)
        }

    def fetch_first_nodes(self) -> list[str]:
        """Return the nodes of a service that `store` has created; none if it existed before."""
        if self._found is not None:
            return []
        return [task["node"] for task in self._connection.send(api.list_tasks(self._name))["tasks"]]

    def store(self) -> api.ServiceChanged | None:
        """Create or extend the service; return None if it has all the files."""
        added = (ReferenceDraft(source=name, target=e.target) for name, e in self._added.items())
        draft = ServiceDraft(name=self._name, references=[*self._present, *added])
        if self._found is None:
            settings = ServiceDraft(labels=self._labels, constraints=self._choose_constraints())
            return self._connection.send(api.create_service(body=settings.over(draft)))
        return self._connection.send(update_request(self._found, draft)) if self._added else None

    def _choose_constraints(self) -> list[str]:
        """Place a new service on this machine if it is a node: its program is started here."""
        try:
            node = self._connection.send(inspect_node(socket.gethostname()))
        except (InvalidName, NotFound, PermissionDenied):
            return []
        return [f"node.name=={node['name']}"]

    def _explain_foreign(self, service: api.Service) -> str:
        """Return why the service may be another team's, whose members could read the files."""
        present = service["spec"]["labels"]
        if reason := explain_lacking_labels(present, self._labels):
            return f"service {self._name} {reason}, so it may be another team's; use another name"
        # An older manager does not say which labels give rights, so all count.
        owning = self._connection.send(api.inspect_service(self._name)).get("owner_labels", present)
        flags = " ".join(
            f"--label {shlex.quote(f'{key}={value}')}"
            for key, value in present.items()
            if key in owning and key not in self._labels
        )
        return flags and (
            f"service {self._name} belongs to a team, which could read the new files; if it is "
            f"yours, add {flags}"
        )
