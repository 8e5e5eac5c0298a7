#cloud-config
# One machine of a Xebec cluster. docs/unattended.md says what to put in for the three variables.
write_files:
  - path: /run/xebec-secret
    permissions: "0600"
    encoding: b64
    content: ${SECRET}

runcmd:
  - set -e
  - curl --fail --location --retry 5 --output /run/xebec-install.sh ${PACKAGES}/install.sh
  - sh /run/xebec-install.sh ${PACKAGES}
  - xebec ${COMMAND} /run/xebec-secret
  - rm /run/xebec-secret
