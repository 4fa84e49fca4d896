"""How a manager joins the cluster, and how it is removed."""
