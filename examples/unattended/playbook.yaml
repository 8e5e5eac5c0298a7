# Installs a Xebec cluster; see docs/unattended.md. It can be run again, and leaves a finished machine alone.
- name: Install Xebec
  hosts: masters:nodes
  become: true
  gather_facts: false
  vars:
    work: /var/cache/xebec-install
    # 0 for a node.
    master: "{{ groups.masters.index(inventory_hostname) + 1 if 'masters' in group_names else 0 }}"
    secrets: {0: node.token, 1: init.json}
    commands: {0: join --wait 30m --token-file, 1: init --prepared}
  tasks:
    - name: Look for a finished installation
      ansible.builtin.command: test -e /etc/xebec/installation.json -a -e {{ work }}/finished
      register: finished
      changed_when: false
      failed_when: false

    - name: Set the machine up
      when: finished.rc != 0
      block:
        - name: Copy the packages
          ansible.builtin.copy:
            src: "{{ xebec_packages }}/"
            dest: "{{ work }}/"
            mode: "0644"

        - name: Verify and install one
          ansible.builtin.command: sh {{ work }}/install.sh {{ xebec_install_flags | default('') }} {{ work }}
          changed_when: true

        - name: Copy this machine's secret
          ansible.builtin.copy:
            src: "{{ xebec_prepared }}/{{ secrets.get(master | int, 'master-' ~ master ~ '.token') }}"
            dest: /run/xebec-secret
            mode: "0600"
          diff: false

        - name: Make or join the cluster
          ansible.builtin.command: >-
            xebec {{ commands.get(master | int, 'join --role master --wait 30m --token-file') }} /run/xebec-secret
            --name {{ inventory_hostname }} {{ xebec_flags | default('') }}
          changed_when: true

        - name: Note that it has finished
          ansible.builtin.file:
            path: "{{ work }}/finished"
            state: touch
            mode: "0644"
      always:
        - name: Delete the secret
          ansible.builtin.file:
            path: /run/xebec-secret
            state: absent
