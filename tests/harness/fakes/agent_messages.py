"""The messages with which every fake agent opens a session and responds to a manager's requests."""

from msgspec.structs import replace

from strongroom.agent.session.connections import HelloFacts
from strongroom.cluster.protocol import wire

NO_FILES = wire.Inventory((), is_last=True)


def build_agent_hello(*, checks_images: bool = False, **changed: object) -> wire.Hello:
    """Return the real agent's Hello for a node without files, with the `changed` fields."""
    facts = HelloFacts("1.0", "boot", "kernel", "secure", (), checks_images=checks_images)
    return replace(facts.hello(wire.Held(()), None, 0), **changed)


def respond_as_agent(
    message: wire.FromManager, inventory: wire.Inventory = NO_FILES, use: wire.Use = wire.Use.IDLE
) -> wire.FromAgent | None:
    """Return the response that a manager waits for after `message`, or None if it needs none."""
    match message:
        case wire.InventoryRequest():
            return inventory
        case wire.UseRequest():
            return wire.UseReport(message.number, dict.fromkeys(message.service_ids, use))
    return None
