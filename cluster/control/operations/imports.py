"""What `secret import` and `compose adopt` ask of a manager. Source: ADR 0028."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.control.operations.secrets import SECRETS, NewSecret, Secrets
from strongroom.cluster.control.policy import Action, Resource, in_reach
from strongroom.cluster.control.requests import Decision, RequestContext, Requests, Result
from strongroom.cluster.control.rules.formats import require_format
from strongroom.cluster.control.rules.value_marks import Outcome, compare, may_compare, with_mark
from strongroom.cluster.protocol.api import imports as api
from strongroom.cluster.protocol.api.secrets import SecretRotated
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import FORMAT_3
from strongroom.cluster.store.records import Kind
from strongroom.cluster.store.records.secrets import ValueMark
from strongroom.cluster.store.steps import Remove, Replace, Step
from strongroom.cluster.store.view import View

_ALL_SECRETS: Final = Resource(Kind.SECRET.value)


@dataclass(frozen=True, slots=True)
class Imports:
    """Stores values with marks, and compares marks."""

    requests: Requests
    secrets: Secrets

    async def create(
        self, context: RequestContext, secrets: Sequence[NewSecret]
    ) -> Result[api.SecretsImported]:
        """Create all secrets in one transaction, each with its own audit entry, or none.

        Raises the errors of `Secrets.create`.
        """
        if not secrets:
            raise InvalidRequest("name at least one secret")
        _check_names([one.name for one in secrets], api.CREATED_AT_ONCE)
        for one in secrets:
            # Otherwise the audit would name the first secret, whichever was refused.
            self.requests.check(context.principal, Action.SECRET_CREATE, one.resource)
        self._require_marks()

        def decide(view: View) -> Decision[api.SecretsImported]:
            each = [self.secrets.decide_creation(view, context, one) for one in secrets]
            steps = [step for one in each for step in one.steps]
            # Two of them could remove the same record of an exposed value.
            if len(each) > 1 and any(isinstance(step, Remove) for step in steps):
                raise Conflict("an evicted node had one of the values; send each secret by itself")
            response: api.SecretsImported = {"secrets": [one.response for one in each]}
            details = [one.detail for one in each]
            return Decision(steps, response, 201, detail=details[0], further_details=details[1:])

        resources = [one.resource for one in secrets]
        return await self.requests.run_once(
            context, Action.SECRET_CREATE, lambda _view: resources, decide
        )

    async def rotate(
        self, context: RequestContext, name: str, value: SecretBytes, mark: ValueMark
    ) -> Result[SecretRotated]:
        """Do as `Secrets.rotate` does, and store the mark with the new version."""
        resource = SECRETS.resource(self.requests.store.view, name)
        self.requests.check(context.principal, Action.SECRET_ROTATE, resource)
        self._require_marks()
        return await self.secrets.rotate(context, name, value, mark=mark)

    async def compare(
        self, context: RequestContext, marks: Sequence[tuple[str, ValueMark]]
    ) -> Result[api.MarksCompared]:
        """Compare marks, by the secret's name, with those of primary versions.

        The response leaves out secrets of others, as it does those that do not exist.
        """
        principal = context.principal
        self.requests.check(principal, Action.SECRET_COMPARE, _ALL_SECRETS)
        _check_names([name for name, _ in marks], api.COMPARED_AT_ONCE)
        self._require_marks()
        if not marks:
            return Result(200, {"same": [], "request_ids": {}})

        def decide(view: View) -> Decision[api.MarksCompared]:
            steps: list[Step] = []
            names: dict[Outcome, list[str]] = {outcome: [] for outcome in Outcome}
            request_ids = {}
            for name, sent in marks:
                if (stored := SECRETS.find(view, name)) is None:
                    continue
                secret, primary = stored.record, stored.record.primary
                if primary.mark is None:
                    if primary.created_by == principal.name and in_reach(principal, secret.labels):
                        request_ids[name] = primary.request_id
                elif may_compare(principal, secret):
                    outcome, after = compare(primary.mark, sent)
                    names[outcome].append(name)
                    # A match is written too. As a mere condition it could share a transaction with
                    # other guesses, and so get ahead of those that wait to be counted.
                    steps.append(Replace(stored, with_mark(secret, after)))
            response: api.MarksCompared = {"same": names[Outcome.SAME], "request_ids": request_ids}
            return Decision(steps, response, detail=_describe(names))

        return await self.requests.run_once(context, Action.SECRET_COMPARE, _ALL_SECRETS, decide)

    def _require_marks(self) -> None:
        require_format(self.requests.store.view, FORMAT_3, "a value with a mark")


def _check_names(names: Sequence[str], limit: int) -> None:
    if len(names) > limit or len({check_name(name).lower() for name in names}) < len(names):
        raise InvalidRequest(f"name at most {limit} secrets in a request, and each only once")


def _describe(names: Mapping[Outcome, Sequence[str]]) -> str:
    return "; ".join(f"{outcome}: {' '.join(found)}" for outcome, found in names.items() if found)
