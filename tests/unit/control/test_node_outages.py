"""Recording the loss of many nodes takes no transaction of its own."""

from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.control.duties.placement import TASKS_PER_WRITE, PlacementDuty
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.steps import Write
from tests.unit.control.lab import ControlLab


async def test_nodes_that_do_not_return_after_a_recovery_are_each_named_in_one_write(
    lab: ControlLab,
) -> None:
    names = {f"n{number}" for number in range(TASKS_PER_WRITE)}
    for name in names:
        await lab.set_node_state(await lab.join(name), NodeState.UNKNOWN)
    written: list[Write] = []
    duty = PlacementDuty(lab.holder())
    await lab.run_rounds(duty)
    commit = lab.store.commit

    async def note(write: Write) -> int:
        written.append(write)
        return await commit(write)

    lab.store.commit = note
    lab.clock.advance(DOWN_AFTER_S)
    duty.look_again()
    await lab.run_rounds(duty)
    lost = [{e.resource for e in write.audit if e.action == "node.down"} for write in written]
    assert list(filter(None, lost)) == [{f"node/{name}" for name in names}]
