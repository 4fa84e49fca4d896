"""Tests how a policy that requires signed images affects deliveries and service placement."""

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
from tests.harness.clients.signing import make_digest
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft
from tests.unit.dispatcher.deliveries import issue_secret, receive_changed_service
from tests.unit.dispatcher.signing_lab import NEW, OLD, RED, SigningLab


@pytest.fixture
async def signing(lab, tmp_path):
    return await SigningLab(lab, tmp_path).initialise()


async def test_image_signing_policy_and_signatures_reach_a_node_without_a_rollout(lab, signing):
    async with signing.talk() as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        await agent.acknowledge(snapshot)
        (plain,) = snapshot.services
        assert plain.signing is None
        rollouts = len(lab.view.rollouts)

        async def expect(*teams):
            policy = (
                SigningPolicy(teams, incarnation=lab.store.incarnation.unique) if teams else None
            )
            assert await receive_changed_service(agent) == msgspec.structs.replace(
                plain, signing=policy
            )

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


async def test_image_signature_stays_valid_after_its_key_signer_and_team_are_removed(lab, signing):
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
async def test_signing_policy_of_a_secret_also_covers_services_pinned_to_one_version(lab, signing):
    await signing.require("secret", "PASSWORD", "release")
    pinned = (ReferenceDraft(source="password", target="other", version=1),)
    await lab.create_service("web", references=pinned, uid=21_001)
    await lab.create_service("plain", uid=21_002)
    await lab.run_rounds(lab.duty())
    services, _ = await signing.snapshot()
    assert {name for name, assignment in services.items() if assignment.signing} == {"db", "web"}
    with pytest.raises(PermissionDenied, match="signing policy"):
        await issue_secret(lab, signing.node_id, "web", "other")


@pytest.mark.threat("T-121")
async def test_image_signing_policy_of_a_secret_applies_until_the_node_has_deleted_the_secret(
    lab, signing
):
    await signing.require("secret", "password", "release")
    async with signing.talk() as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        await lab.services.update(
            lab.context(DEPLOYER), "db", build_service_draft("db", labels=RED)
        )
        await lab.run_rounds(lab.duty())
        delta = await agent.link.next(wire.Delta)
        (service,) = delta.changed
        assert service.files == ()
        assert len(service.signing.teams) == 1
        failed = wire.ServiceResult(service.service_id, (lab.key_of("password"),), "full", 2)
        agent.link.send_as_agent(wire.Ack(delta.revision, (failed,)))
        await agent.wait_until_processed()
        assert agent.session.assignments.compute({}, set())[service.service_id].signing is not None
        await agent.acknowledge(delta)
        assert (await receive_changed_service(agent)).signing is None


async def test_task_that_needs_signed_images_is_removed_from_an_agent_that_cannot_check_them(
    lab, signing
):
    await signing.require("secret", "password", "release")
    assert (await signing.snapshot())[1] == 1
    assert await signing.snapshot(checks_images=False) == ({}, 0)
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes("db") == set()
    assert [task["reason"] for task in lab.services.list_tasks(ADMIN, "db")["ended"]] == [
        NO_IMAGE_CHECK
    ]
    assert "no free node can check images" in lab.services.list_tasks(ADMIN, "db")["waiting"]
    other = await lab.join("n2")
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes("db") == set()
    await lab.set_node_state(other, NodeState.READY, checks_images=True)
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes("db") == {"n2"}


async def test_agent_that_cannot_check_images_must_delete_a_secret_that_needs_signed_images(
    lab, signing
):
    await signing.snapshot()
    await lab.services.update(lab.context(), "db", build_service_draft("db"))
    await lab.run_rounds(lab.duty())
    await signing.require("secret", "password", "release")
    async with signing.talk(checks_images=False) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        assert snapshot.services == ()
        await agent.acknowledge(snapshot)
        service = await receive_changed_service(agent)
        assert service.name == "db"
        assert service.files == ()
        assert service.signing is None
    assert lab.receipt(signing.node_id, "password", service="db").dropped_at is not None


async def test_global_service_reports_nodes_skipped_because_they_cannot_check_signatures(
    lab, signing
):
    await lab.join("n2")
    await signing.require("service", "everywhere", "release")
    await lab.create_service("everywhere", global_=True, uid=21_001)
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes("everywhere") == {"n1"}
    assert "missing on 1 of the nodes" in lab.services.list_tasks(ADMIN, "everywhere")["waiting"]


async def test_node_keeps_its_task_while_its_ability_to_check_signatures_is_unknown(lab, signing):
    async with signing.talk() as agent:
        await agent.link.next(wire.Snapshot)
        status = lab.view.node_statuses[signing.node_id].record
        await lab.write(msgspec.structs.replace(status, checks_images=None))
        await signing.require("service", "db", "release")
        await lab.run_rounds(lab.duty())
        assert lab.get_placed_nodes("db") == {"n1"}
    await signing.snapshot()
    assert lab.view.node_statuses[signing.node_id].record.checks_images is True


async def report_volume(lab, signing, use):
    async with signing.talk() as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        await agent.acknowledge(snapshot)
        agent.link.send_as_agent(wire.VolumeReport(snapshot.services[0].service_id, (use,)))
        await agent.wait_until_processed()
        while not lab.services.tasks(ADMIN, "db")[0]["volumes"]:
            await agent.wait_until_processed()


@pytest.mark.threat("T-123")
async def test_preview_of_withdrawing_an_image_signature_lists_the_signatures_that_remain(
    lab, signing
):
    manifest = make_digest("manifest")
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


async def test_preview_of_a_signing_change_lists_containers_that_would_lose_their_secrets(
    lab, signing
):
    await signing.sign("rita", OLD)
    images = (ContainerImage("old", (OLD,)), ContainerImage("new", (NEW,)))
    use = wire.VolumeUse("data", ("old", "new", "unknown"), images=images)
    await report_volume(lab, signing, use)

    def losers(preview):
        (service,) = preview["services"]
        assert service["name"] == "db"
        assert service["nodes"] == ["n1"]
        return {
            container["container"]: container["loses_files"] for container in service["containers"]
        }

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
    assert [signature["signer"] for signature in covered["remaining"]] == ["sam"]


async def test_damaged_image_signature_is_ignored_and_the_service_is_still_delivered(signing):
    old = await signing.sign("rita", OLD)
    await signing.require("service", "db", "release")
    await signing.snapshot()
    await signing.damage(Kind.IMAGE_SIGNATURE, old["id"])
    assert (await signing.snapshot())[0]["db"].signing.teams == (TeamSignatures("release", ()),)
    await signing.sign("rita", NEW)
    assert signing.missing(OLD) == ["release"]
    assert signing.missing(NEW) == []


@pytest.mark.parametrize("checks_images", [True, False])
async def test_damaged_signing_policy_blocks_only_the_service_that_it_covers(
    lab, signing, checks_images
):
    await signing.require("secret", "password", "release")
    await signing.damage(Kind.SIGNING_POLICY, name_id(Kind.SECRET, "password"))
    await lab.create_secret("other")
    await lab.create_service("web", "other", uid=21_001)
    await lab.run_rounds(lab.duty())
    services, values = await signing.snapshot(checks_images=checks_images)
    assert services["web"].fault == ""
    assert services["web"].signing is None
    assert values == 1
    assert services["db"].files == ()
    assert "policy is damaged" in services["db"].signing.fault
    assert lab.services.inspect(ADMIN, "db")["signed_by"] is None
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, signing.node_id, "db", "password")
    with pytest.raises(IntegrityError):
        signing.missing(OLD)


async def test_service_that_needs_signatures_from_more_than_16_teams_gets_no_files(lab, signing):
    teams = [f"team-{number}" for number in range(dispatched.MAX_SERVICE_TEAMS + 1)]
    for team in teams:
        await signing.create_team(team)
    await lab.create_secret("other")
    await lab.create_service("web", "password", "other", uid=21_001)
    await lab.run_rounds(lab.duty())
    await signing.require("service", "web", *teams[:8])
    await signing.require("secret", "other", *teams[8:16])
    assert len((await signing.snapshot())[0]["web"].signing.teams) == 16
    await signing.require("secret", "password", teams[16])
    web = (await signing.snapshot())[0]["web"]
    assert web.files == ()
    assert web.signing.teams == ()
    assert "more than 16 teams" in web.signing.fault
