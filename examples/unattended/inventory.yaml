all:
  vars:
    # Folders on the machine that runs Ansible: of `cargo xtask dist`, and of `xebec token prepare`.
    xebec_packages: /srv/xebec/packages
    xebec_prepared: /srv/xebec/prepared
  children:
    masters:
      hosts:
        m1: {ansible_host: 192.0.2.11, xebec_flags: --virtual-ip 192.0.2.10}
        m2: {ansible_host: 192.0.2.12}
        m3: {ansible_host: 192.0.2.13}
    nodes:
      vars:
        xebec_flags: --allow-upgrades
      hosts:
        n1: {ansible_host: 192.0.2.21}
        n2: {ansible_host: 192.0.2.22}
