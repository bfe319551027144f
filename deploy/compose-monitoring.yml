# Prometheus and Grafana for the cluster of docker-compose.yml:
#
#   docker-compose -f docker-compose.yml -f deploy/compose-monitoring.yml up -d
#
# Grafana is at http://127.0.0.1:3000 (admin, admin), Prometheus at http://127.0.0.1:9090.
# Neither has a secret password, so they ignore PUBLISH_ADDRESS.

services:
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v2.53.0}
    restart: unless-stopped
    networks: [cluster]
    mem_limit: 512m
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./deploy/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:11.1.0}
    restart: unless-stopped
    networks: [cluster]
    mem_limit: 256m
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./deploy/grafana/datasources.yml:/etc/grafana/provisioning/datasources/sentrio.yml:ro
      - ./deploy/grafana/dashboards.yml:/etc/grafana/provisioning/dashboards/sentrio.yml:ro
      - ./deploy/grafana/sentrio.json:/var/lib/grafana/dashboards/sentrio.json:ro
      - grafana:/var/lib/grafana

volumes:
  prometheus: {}
  grafana: {}
