"""`strongroom store migrate`: moves a single manager's store from SQLite to etcd.

Cleaning up after an interrupted migration is part of the manager's normal startup, outside this
package. This feature depends on no other feature.
"""
