# The guestbook by host name over HTTPS, in both ways. It needs the Secret guestbook-tls: see docs/ingress.md.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: guestbook}
spec:
  tls:
    - {hosts: [ingress.example.com], secretName: guestbook-tls}
  rules:
    - host: ingress.example.com
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: frontend, port: {number: 80}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: guestbook}
spec:
  gatewayClassName: traefik
  listeners:
    - name: https
      protocol: HTTPS
      port: 443
      tls:
        certificateRefs: [{name: guestbook-tls}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: guestbook}
spec:
  parentRefs: [{name: guestbook}]
  hostnames: [gateway.example.com]
  rules:
    - backendRefs: [{name: frontend, port: 80}]
