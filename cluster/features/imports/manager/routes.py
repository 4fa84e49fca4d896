"""The `/v1/imports` routes, which store imported values and compare their keyed digests."""

from strongroom.cluster.api.edge import Edge, labels_of
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.secrets import NewSecret
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.control.rules.secrets.value_marks import checked_mark
from strongroom.cluster.features.imports.manager.operations import Imports, NewVersion
from strongroom.cluster.protocol.api import imports as api
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def routes(edge: Edge, imports: Imports) -> Router:
    """Return the router for `/v1/imports`."""
    router = Router(edge)

    @router.write(api.import_secrets)
    async def import_secrets(
        context: RequestContext, *, body: api.MarkedSecrets
    ) -> Result[api.SecretsImported]:
        secrets = [
            NewSecret.checked(
                secret.name,
                labels_of(secret.labels),
                SecretBytes(secret.value),
                confine=secret.confine,
                mark=checked_mark(secret.mark),
            )
            for secret in body.secrets
        ]
        return await imports.create(context, secrets)

    @router.write(api.import_versions)
    async def import_versions(
        context: RequestContext, *, body: api.MarkedValues
    ) -> Result[api.VersionsImported]:
        versions = [
            NewVersion(secret.name, SecretBytes(secret.value), checked_mark(secret.mark))
            for secret in body.secrets
        ]
        return await imports.rotate(context, versions)

    @router.write(api.compare_marks)
    async def compare_marks(
        context: RequestContext, *, body: api.MarkedNames
    ) -> Result[api.MarksCompared]:
        marks = [(secret.name, checked_mark(secret.mark)) for secret in body.secrets]
        return await imports.compare(context, marks)

    return router
