"""What clients and servers share: messages, ids, identities and errors.

This package imports no other package of Strongroom.
"""
