"""`strongroom image` and `operator signing-key`: the commands of those who sign images.

They are only clients. The core verifies, stores and withdraws signatures, and enforces signing
policies. It needs no other feature.
"""
