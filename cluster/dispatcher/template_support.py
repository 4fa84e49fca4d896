"""Withholds a service from an agent that cannot render one of the service's templates.

The agent would refuse such a template anyway, but only after receiving the service's secret values.
Its error message would also wrongly say that the template is invalid.
"""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

from strongroom.cluster.dispatcher.assignments import MAX_CACHED
from strongroom.cluster.dispatcher.manifests import placeholder
from strongroom.cluster.protocol import templates
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.wire import FileSpec, ServiceAssignment
from strongroom.cluster.store.sealed_store import SealedStore


@dataclass(slots=True)
class TemplateSupport:
    """Checks whether an agent has the capabilities to render a service's templates.

    The requirements of each template are cached, because a config's content never changes.
    """

    _required: dict[str, frozenset[str]] = field(default_factory=dict)

    def refuse_unsupported(
        self,
        store: SealedStore,
        assignments: dict[str, ServiceAssignment],
        capabilities: AbstractSet[str],
    ) -> dict[str, ServiceAssignment]:
        """Return `assignments`, withholding each service whose templates the agent cannot render.

        `capabilities` lists the features that the agent supports. If a template needs any other
        feature, the service's assignment is replaced by a stub that delivers no values.
        """
        if capabilities >= templates.CAPABILITIES:
            return assignments
        return {i: self._check(store, service, capabilities) for i, service in assignments.items()}

    def _check(
        self, store: SealedStore, service: ServiceAssignment, capabilities: AbstractSet[str]
    ) -> ServiceAssignment:
        for file in service.files:
            if file.template is not None and (missing := self._load(store, file) - capabilities):
                formats = ", ".join(sorted(name.removeprefix("template:") for name in missing))
                reason = f"this agent cannot render {file.target} ({formats}); upgrade the agent"
                return placeholder(service, reason)
        return service

    def _load(self, store: SealedStore, file: FileSpec) -> frozenset[str]:
        if file.secret_id not in self._required:
            try:
                text = store.open_value(SecretId(file.secret_id), VersionNumber(file.version))
                required = templates.required_capabilities(templates.parse(text.reveal()))
            except ClusterError:
                return frozenset()  # the delivery reports a damaged text, the agent an invalid one
            if len(self._required) >= MAX_CACHED:
                self._required.clear()
            self._required[file.secret_id] = required
        return self._required[file.secret_id]
