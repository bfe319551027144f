# Kills random masters of the cluster, starts them again, and checks what clients get meanwhile:
#
#   docker-compose -f docker-compose.yml -f deploy/compose-chaos.yml up -d
#   docker-compose logs -f chaos
#
# CHAOS_SEED determines the schedule. The log shows each kill, and a report after every fifth. The
# service exits with 1 if an operation was lost, duplicated or stale. It has access to Docker's
# socket, and so to the whole machine: do not run it on a machine that does anything else.

services:
  chaos:
    image: ${CHAOS_IMAGE:-docker:27-cli}
    entrypoint: [sh, /chaos/kill-masters]
    # Its exit is the alarm.
    restart: "no"
    stop_grace_period: 2m
    networks: [cluster]
    mem_limit: 64m
    depends_on:
      sentinel-1: {condition: service_healthy}
      router: {condition: service_healthy}
    environment:
      PROJECT: ${COMPOSE_PROJECT_NAME:-}
      SEED: ${CHAOS_SEED:-1}
      # The shortest and the longest time in seconds, between two kills and until a restart.
      EVERY: ${CHAOS_EVERY:-20 60}
      DOWN: ${CHAOS_DOWN:-5 40}
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - ./deploy/chaos/kill-masters:/chaos/kill-masters:ro
