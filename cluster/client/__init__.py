"""The operator's client, shared by the command, the web page and `strongroom dev`."""
