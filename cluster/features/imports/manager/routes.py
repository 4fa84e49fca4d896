"""The `/v1/imports` routes, which compare and store imported values."""

from strongroom.cluster.api.edge import Edge, labels_of
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.secrets import NewSecret
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.features.imports.manager.entries import Entry
from strongroom.cluster.features.imports.manager.operations import Imports
from strongroom.cluster.protocol.api import imports as api
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def routes(edge: Edge, imports: Imports) -> Router:
    """Return the router for `/v1/imports`."""
    router = Router(edge)

    @router.write(api.import_secrets)
    async def import_secrets(
        context: RequestContext, *, body: api.ImportedSecrets
    ) -> Result[api.SecretsImported]:
        secrets = [
            NewSecret.checked(
                secret.name,
                labels_of(secret.labels),
                SecretBytes(secret.value),
                generator=secret.generator,
                length=secret.length,
                confine=secret.confine,
                imported_from=secret.file,
            )
            for secret in body.secrets
        ]
        return await imports.create(context, secrets)

    @router.write(api.import_versions)
    async def import_versions(
        context: RequestContext, *, body: api.ImportedValues
    ) -> Result[api.VersionsImported]:
        return await imports.rotate(context, [_decode(entry) for entry in body.secrets])

    @router.write(api.compare_values)
    async def compare_values(
        context: RequestContext, *, body: api.Comparisons
    ) -> Result[api.ValuesCompared]:
        entries = [_decode(entry) for entry in body.secrets if entry.value]
        return await imports.compare(context, entries, remember=body.remember)

    return router


def _decode(entry: api.ImportedValue | api.ComparedValue) -> Entry:
    return Entry(entry.name, SecretBytes(entry.value), entry.named, entry.dropped, entry.file)
