"""If a request is refused to protect another team, the error says why and gives working advice.

`DEPLOYER` (dan) belongs to team red. The team `blues` controls objects labelled team=blue, and may
use those labelled env=shared.
"""

import pytest

from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, UpdateDraft
from strongroom.cluster.protocol.api.teams import TeamUpdate
from strongroom.cluster.protocol.errors import AlreadyExists, Conflict, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import DEPLOYER, build_service_draft
from tests.unit.control.operations.teams import BLUE, RED, TeamLab


@pytest.fixture
async def team(lab):
    made = TeamLab(lab)
    await made.initialise()
    return made


def withdraw_grant(lab, team):
    change = TeamUpdate(grants={"env=shared": "none"})
    return team.teams.update(lab.context(), "blues", change)


def remove_label(lab, _team):
    return lab.secrets.set_labels(lab.context(), "shared-db", LabelChange(remove=["env"]))


@pytest.mark.parametrize("withdraw", [withdraw_grant, remove_label])
async def test_suggested_command_for_detaching_a_secret_also_detaches_dependent_templates(
    lab, team, withdraw
):
    for name, target in (("dsn", "pw"), ("other", "blue-db")):
        text = SecretBytes(b'{{ secret "%s" }}' % target.encode())
        await lab.configs.create(lab.context(), name, BLUE, text, is_template=True)
    kept = (ReferenceDraft(source="blue-db"), ReferenceDraft(source="other", config=True))
    lost = (
        ReferenceDraft(source="shared-db", target="pw"),
        ReferenceDraft(source="dsn", config=True),
    )
    await lab.services.create(
        lab.context(), build_service_draft("web", references=kept + lost, labels=BLUE)
    )
    with pytest.raises(Conflict, match="update web --secret-rm shared-db --config-rm dsn`"):
        await withdraw(lab, team)
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", references=kept, labels=BLUE)
    )
    await lab.run_rounds(lab.duty())
    await withdraw(lab, team)


@pytest.mark.parametrize("withdraw", [withdraw_grant, remove_label])
async def test_withdrawing_access_to_a_secret_is_refused_while_a_service_is_still_detaching_it(
    lab, team, withdraw
):
    await lab.create_service("web", "shared-db", labels=BLUE)
    await lab.join("n1")
    await lab.run_rounds(lab.duty())
    staged = build_service_draft(
        "web", labels=BLUE, update=UpdateDraft(parallelism=1, monitor_s=5.0)
    )
    await lab.services.update(lab.context(), "web", staged)
    with pytest.raises(Conflict, match="finish the update of service web") as refused:
        await withdraw(lab, team)
    assert "--secret-rm" not in refused.value.message


async def test_rollback_error_explains_that_the_previous_spec_uses_a_forbidden_secret(lab, team):
    await lab.create_service("web", "red-db", labels=BLUE)
    ann = team.get_principal("ann")
    with pytest.raises(PermissionDenied, match=r"^the service holds a secret"):
        await lab.services.update(lab.context(ann), "web", build_service_draft("web", labels=BLUE))
    await lab.services.update(lab.context(), "web", build_service_draft("web", labels=BLUE))
    with pytest.raises(PermissionDenied, match=r"^the previous spec.*`strongroom service update`"):
        await lab.services.rollback(lab.context(ann), "web")


@pytest.mark.parametrize(("own", "other"), [(BLUE, RED), (RED, BLUE)], ids=["member", "deployer"])
async def test_operator_cannot_give_away_a_secret_or_service_by_changing_its_labels(
    lab, team, own, other
):
    who = team.get_principal("ann") if own is BLUE else DEPLOYER
    await lab.create_service("web", labels=other)
    await lab.services.update(lab.context(), "web", build_service_draft("web", labels=own))
    for refused in (
        lab.services.update(lab.context(who), "web", build_service_draft("web", labels=other)),
        lab.services.rollback(lab.context(who), "web"),
        lab.secrets.set_labels(lab.context(who), f"{own['team']}-db", LabelChange(add=other)),
    ):
        with pytest.raises(PermissionDenied, match=r"would change the labels.*no longer control"):
            await refused
    messages = set()
    for name in (f"{other['team']}-db", "no-such"):
        with pytest.raises(PermissionDenied, match="or there is no such object") as denied:
            await lab.secrets.set_labels(lab.context(who), name, LabelChange(add=other))
        messages.add(denied.value.message)
    assert len(messages) == 1


async def test_name_conflict_error_does_not_reveal_whether_the_service_was_removed(lab, team):
    """A service's name stays reserved after the service is removed. If the errors for a name in use
    and a reserved name differed, another team could try the name to learn whether the service still
    exists.
    """
    await lab.create_service("web", labels=RED)
    ann, mine = team.get_principal("ann"), build_service_draft("web", labels=BLUE)
    with pytest.raises(AlreadyExists) as in_use:
        await lab.services.create(lab.context(ann), mine)
    await lab.services.remove(lab.context(), "web")
    with pytest.raises(AlreadyExists, match="reserved after its removal") as reserved:
        await lab.services.create(lab.context(ann), mine)
    assert in_use.value.message == reserved.value.message
