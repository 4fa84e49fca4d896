"""What nodes are sent under a signing policy, and where its services are placed."""

import msgspec
import pytest

from strongroom.cluster.control.rules.delivery.delivery import NO_IMAGE_CHECK
from strongroom.cluster.dispatcher import signing as dispatched
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.api.signing import SignatureSelection, SigningPolicyUpdate
from strongroom.cluster.protocol.errors import IntegrityError, PermissionDenied
from strongroom.cluster.protocol.wire import ContainerImage, SigningPolicy, TeamSignatures
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeState, name_id
from tests.harness.clients.signing import digest
from tests.unit.control.lab import ADMIN, DEPLOYER, drafted
from tests.unit.dispatcher.deliveries import issue, next_change
from tests.unit.dispatcher.signing_lab import NEW, OLD, RED, SigningLab


@pytest.fixture
async def signing(lab, tmp_path):
    return await SigningLab(lab, tmp_path).initialise()


async def test_policy_and_signatures_reach_the_node_without_a_rollout(lab, signing):
    async with signing.talk() as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        await talk.carry_out(snapshot)
        (plain,) = snapshot.services
        assert plain.signing is None
        rollouts = len(lab.view.rollouts)

        async def expect(*teams):
            policy = (
                SigningPolicy(teams, incarnation=lab.store.incarnation.unique) if teams else None
            )
            assert await next_change(talk) == msgspec.structs.replace(plain, signing=policy)

        await signing.sign("rita", OLD)
        await signing.require("service", "db", "release")
        release = TeamSignatures("release", (OLD,), (), is_complete=True)
        await expect(release)
        await signing.require("secret", "password", "security")
        await expect(release, TeamSignatures("security", (), (), is_complete=True))
        await signing.sign("sam", NEW)
        security = TeamSignatures("security", (NEW,), (), is_complete=True)
        await expect(release, security)
        await signing.withdraw(OLD)
        await expect(TeamSignatures("release", (), (OLD,), is_complete=True), security)
        await signing.require("service", "db", remove=("release",))
        await expect(security)
        await signing.require("secret", "password", remove=("security",))
        await expect()
    assert len(lab.view.rollouts) == rollouts
    assert len(lab.view.signing_policies) == 0


async def test_nothing_but_a_withdrawal_takes_a_digest_away(lab, signing):
    await signing.sign("rita", OLD)
    await signing.require("service", "db", "release")
    before, _ = await signing.snapshot()
    assert before["db"].signing.teams[0].signed == (OLD,)
    (key,) = signing.keys.list(signing.who("rita"))["keys"]
    await signing.keys.remove(signing.context("rita"), key["id"])
    await signing.change_team("release", rita="none")
    await lab.operators.remove(lab.context(), "rita")
    await signing.teams.remove(lab.context(), "release")
    assert (await signing.snapshot())[0] == before


@pytest.mark.threat("T-121")
async def test_policy_of_a_secret_holds_for_a_pinned_version_in_another_service(lab, signing):
    await signing.require("secret", "PASSWORD", "release")
    pinned = (ReferenceDraft(source="password", target="other", version=1),)
    await lab.service("web", references=pinned, uid=21_001)
    await lab.service("plain", uid=21_002)
    await lab.settle(lab.duty())
    services, _ = await signing.snapshot()
    assert {name for name, one in services.items() if one.signing} == {"db", "web"}
    with pytest.raises(PermissionDenied, match="signing policy"):
        await issue(lab, signing.node_id, "web", "other")


@pytest.mark.threat("T-121")
async def test_policy_stays_while_the_node_may_have_a_dropped_secret(lab, signing):
    await signing.require("secret", "password", "release")
    async with signing.talk() as talk:
        await talk.carry_out(await talk.link.next(wire.Snapshot))
        await lab.services.update(lab.context(DEPLOYER), "db", drafted("db", labels=RED))
        await lab.settle(lab.duty())
        delta = await talk.link.next(wire.Delta)
        (service,) = delta.changed
        assert service.files == ()
        assert len(service.signing.teams) == 1
        failed = wire.ServiceResult(service.service_id, (lab.key_of("password"),), "full", 2)
        talk.link.say(wire.Ack(delta.revision, (failed,)))
        await talk.heard()
        assert talk.session.assignments.compute({}, set())[service.service_id].signing is not None
        await talk.carry_out(delta)
        assert (await next_change(talk)).signing is None


async def test_agent_without_the_check_loses_the_service_and_its_task(lab, signing):
    await signing.require("secret", "password", "release")
    assert (await signing.snapshot())[1] == 1
    assert await signing.snapshot(checks_images=False) == ({}, 0)
    await lab.settle(lab.duty())
    assert lab.placed("db") == set()
    assert [one["reason"] for one in lab.services.list_tasks(ADMIN, "db")["ended"]] == [
        NO_IMAGE_CHECK
    ]
    assert "no free node can check images" in lab.services.list_tasks(ADMIN, "db")["waiting"]
    other = await lab.join("n2")
    await lab.settle(lab.duty())
    assert lab.placed("db") == set()
    await lab.state(other, NodeState.READY, checks_images=True)
    await lab.settle(lab.duty())
    assert lab.placed("db") == {"n2"}


async def test_agent_without_the_check_drops_the_old_file_before_it_gets_the_service(lab, signing):
    await signing.snapshot()
    await lab.services.update(lab.context(), "db", drafted("db"))
    await lab.settle(lab.duty())
    await signing.require("secret", "password", "release")
    async with signing.talk(checks_images=False) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        assert snapshot.services == ()
        await talk.carry_out(snapshot)
        service = await next_change(talk)
        assert service.name == "db"
        assert service.files == ()
        assert service.signing is None
    assert lab.receipt(signing.node_id, "password", service="db").dropped_at is not None


async def test_global_service_says_where_it_is_missing(lab, signing):
    await lab.join("n2")
    await signing.require("service", "everywhere", "release")
    await lab.service("everywhere", global_=True, uid=21_001)
    await lab.settle(lab.duty())
    assert lab.placed("everywhere") == {"n1"}
    assert "missing on 1 of the nodes" in lab.services.list_tasks(ADMIN, "everywhere")["waiting"]


async def test_session_from_before_the_upgrade_keeps_its_task(lab, signing):
    async with signing.talk() as talk:
        await talk.link.next(wire.Snapshot)
        status = lab.view.node_statuses[signing.node_id].record
        await lab.write(msgspec.structs.replace(status, checks_images=None))
        await signing.require("service", "db", "release")
        await lab.settle(lab.duty())
        assert lab.placed("db") == {"n1"}
        await lab.presence.record_image_checks()
        assert lab.view.node_statuses[signing.node_id].record.checks_images is True


async def report_volume(lab, signing, use):
    async with signing.talk() as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        await talk.carry_out(snapshot)
        talk.link.say(wire.VolumeReport(snapshot.services[0].service_id, (use,)))
        await talk.heard()
        while not lab.services.tasks(ADMIN, "db")[0]["volumes"]:
            await talk.heard()


@pytest.mark.threat("T-123")
async def test_withdrawal_names_a_signature_of_another_digest_or_admits_doubt(lab, signing):
    manifest = digest("manifest")
    earlier = await signing.sign("rita", OLD)
    rebuilt = await signing.sign("rita", NEW, manifest)

    def list_remaining(principal, *digests, ids=()):
        selection = SignatureSelection(digests=digests, ids=ids)
        preview = signing.signatures.preview(principal, selection)
        return [signature["id"] for signature in preview["remaining"]], preview["has_unlisted"]

    assert list_remaining(ADMIN, NEW) == ([], True)
    assert list_remaining(ADMIN, OLD, manifest, ids=[rebuilt["id"]]) == ([earlier["id"]], False)
    images = (ContainerImage("old", (OLD, manifest)),)
    await report_volume(lab, signing, wire.VolumeUse("data", ("old",), images=images))
    assert list_remaining(ADMIN, NEW) == ([earlier["id"]], False)
    assert list_remaining(ADMIN, OLD) == ([rebuilt["id"]], False)
    assert list_remaining(signing.who("rita"), NEW) == ([], True), "she may not view the service"


async def test_previews_name_the_containers_that_lose_their_files(lab, signing):
    await signing.sign("rita", OLD)
    images = (ContainerImage("old", (OLD,)), ContainerImage("new", (NEW,)))
    use = wire.VolumeUse("data", ("old", "new", "unknown"), images=images)
    await report_volume(lab, signing, use)

    def losers(preview):
        (service,) = preview["services"]
        assert service["name"] == "db"
        assert service["nodes"] == ["n1"]
        return {one["container"]: one["loses_files"] for one in service["containers"]}

    preview = signing.policies.preview(
        ADMIN, "secret", "password", SigningPolicyUpdate(add=("release",))
    )
    assert losers(preview) == {"new": True, "unknown": None}
    assert len(lab.view.signing_policies) == 0
    await signing.require("secret", "password", "release")
    assert losers(signing.signatures.preview(ADMIN, SignatureSelection(digests=(OLD,)))) == {
        "old": True, "unknown": None,
    }  # fmt: skip
    hidden = signing.signatures.preview(signing.who("rita"), SignatureSelection(digests=(OLD,)))
    assert hidden["services"] == []
    assert hidden["hidden_services"] == 1
    await signing.change_team("release", sam="view")
    await signing.sign("sam", OLD)
    covered = signing.signatures.preview(ADMIN, SignatureSelection(signer="rita"))
    assert covered["services"] == []
    assert [one["signer"] for one in covered["remaining"]] == ["sam"]


async def test_damaged_signature_does_not_count_and_wipes_nothing(signing):
    old = await signing.sign("rita", OLD)
    await signing.require("service", "db", "release")
    await signing.snapshot()
    await signing.damage(Kind.IMAGE_SIGNATURE, old["id"])
    assert (await signing.snapshot())[0]["db"].signing.teams == (TeamSignatures("release", ()),)
    await signing.sign("rita", NEW)
    assert signing.missing(OLD) == ["release"]
    assert signing.missing(NEW) == []


@pytest.mark.parametrize("checks_images", [True, False])
async def test_damaged_policy_stops_its_own_service_alone(lab, signing, checks_images):
    await signing.require("secret", "password", "release")
    await signing.damage(Kind.SIGNING_POLICY, name_id(Kind.SECRET, "password"))
    await lab.secret("other")
    await lab.service("web", "other", uid=21_001)
    await lab.settle(lab.duty())
    services, values = await signing.snapshot(checks_images=checks_images)
    assert services["web"].fault == ""
    assert services["web"].signing is None
    assert values == 1
    assert services["db"].files == ()
    assert "policy is damaged" in services["db"].signing.fault
    assert lab.services.inspect(ADMIN, "db")["signed_by"] is None
    with pytest.raises(PermissionDenied):
        await issue(lab, signing.node_id, "db", "password")
    with pytest.raises(IntegrityError):
        signing.missing(OLD)


async def test_policies_with_too_many_teams_together_admit_nothing(lab, signing):
    teams = [f"team-{number}" for number in range(dispatched.MAX_SERVICE_TEAMS + 1)]
    for team in teams:
        await signing.create_team(team)
    await lab.secret("other")
    await lab.service("web", "password", "other", uid=21_001)
    await lab.settle(lab.duty())
    await signing.require("service", "web", *teams[:8])
    await signing.require("secret", "other", *teams[8:16])
    assert len((await signing.snapshot())[0]["web"].signing.teams) == 16
    await signing.require("secret", "password", teams[16])
    web = (await signing.snapshot())[0]["web"]
    assert web.files == ()
    assert web.signing.teams == ()
    assert "more than 16 teams" in web.signing.fault
