"""What `strongroom status` reports: the cluster's state, its problems, and advice for each."""
