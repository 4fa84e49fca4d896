# Runs the lab on the volumes that release 0.3.0 or earlier created: docs/how-to/upgrade.md#upgrade-the-lab-in-containers.
# They are external, so that `down --volumes` leaves them: two of these names can belong to a small cluster.

volumes:
  lab-m1-data: {external: true, name: "${COMPOSE_PROJECT_NAME:?set it in .env}_m1-data"}
  lab-m2-data: {external: true, name: "${COMPOSE_PROJECT_NAME:?set it in .env}_m2-data"}
  lab-m3-data: {external: true, name: "${COMPOSE_PROJECT_NAME:?set it in .env}_m3-data"}
  lab-node1-data: {external: true, name: "${COMPOSE_PROJECT_NAME:?set it in .env}_node1-data"}
  lab-node2-data: {external: true, name: "${COMPOSE_PROJECT_NAME:?set it in .env}_node2-data"}
  lab-operator: {external: true, name: "${COMPOSE_PROJECT_NAME:?set it in .env}_operator"}
