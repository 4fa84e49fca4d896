"""`strongroom store migrate`: moves a single manager's store from SQLite to etcd.

The core checks at each start what a migration left. It needs no other feature.
"""
