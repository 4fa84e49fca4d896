"""Compares the manual, printed advice and the API's description with what the product does."""
