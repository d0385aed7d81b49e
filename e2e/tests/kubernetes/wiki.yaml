# An application with a web page, and a port that echoes.
apiVersion: v1
kind: Pod
metadata: {name: wiki, labels: {app: wiki}}
spec:
  securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: http
      image: registry.example.com/busybox:1
      command: [httpd, -f, -p, "8080", -h, /srv]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    - name: echo
      image: registry.example.com/busybox:1
      command: [nc, -ll, -p, "7007", -e, cat]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata: {name: wiki}
spec:
  selector: {app: wiki}
  ports:
    - {name: http, port: 80, targetPort: 8080}
    - {name: echo, port: 7, targetPort: 7007}
---
# The same page in place of a database.
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: wiki}
  ports:
    - {port: 5432, targetPort: 8080}
