"""Free ports, and networks that a test can cut or slow down."""
