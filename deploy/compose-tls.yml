# TLS for the cluster of docker-compose.yml, its replicas and its sentinels:
#
#   docker-compose -f docker-compose.yml -f deploy/compose-tls.yml up -d
#   docker-compose cp node-1:/tls/ca.crt .
#   redis-cli -c -p 7001 --tls --cacert ca.crt
#   https://127.0.0.1:8379                                (the console)
#
# A first container makes an authority and a certificate. To use your own, put tls.crt, tls.key and ca.crt
# into the volume `certificates`. Clients need no certificate, unless OPTIONS has `--tls-auth-clients yes`.

x-secure: &secure
  environment:
    TLS: /tls
  volumes: ["certificates:/tls:ro"]
  depends_on:
    certificates: {condition: service_completed_successfully}

services:
  certificates:
    image: ${IMAGE:-sentrio:latest}
    pull_policy: never
    command: >-
      certificates node-1 node-2 node-3 node-4 node-5 node-6 router sentinel-1 sentinel-2 sentinel-3
      ${OUTSIDE_ADDRESS:-127.0.0.1}
    environment:
      TLS: /data
    # In the image, this folder belongs to the user.
    volumes: ["certificates:/data"]
    restart: on-failure
    networks: [cluster]
    mem_limit: 192m
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    healthcheck:
      disable: true

  node-1: *secure
  node-2: *secure
  node-3: *secure
  node-4: *secure
  node-5: *secure
  node-6: *secure
  form: *secure
  router: *secure
  console:
    <<: *secure
    environment:
      TLS: /tls
      PROBE_TLS: "yes"
  archiver: *secure
  sentinel-1: *secure
  sentinel-2: *secure
  sentinel-3: *secure

volumes:
  certificates: {}
