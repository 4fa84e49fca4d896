"""The lab's cluster: how its parts are started, entered and cleaned up."""
