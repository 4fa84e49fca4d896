"""The client for the managers' API, used by the command line, the web page and `strongroom dev`."""
