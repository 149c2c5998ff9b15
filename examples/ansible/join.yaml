# Installs the deb on each host and joins it to the system, under its name in the inventory. A second run changes nothing.
# The `tiercast` command of the machine that runs Ansible must be logged in as an administrator.
#
#   ansible-playbook -i INVENTORY join.yaml -e package=/path/to/tiercast_VERSION_amd64.deb
- hosts: all
  become: true
  gather_facts: false
  tasks:
    - {name: Copy the package, ansible.builtin.copy: {src: "{{ package }}", dest: /var/cache/tiercast.deb, mode: "644"}}
    - {name: Install the package, ansible.builtin.apt: {deb: /var/cache/tiercast.deb}}
    - {name: Look for an identity, ansible.builtin.stat: {path: /var/lib/tiercast/identity}, register: identity}
    - name: Create a join token
      ansible.builtin.command: tiercast token create --server {{ inventory_hostname | quote }} -o json
      delegate_to: localhost
      become: false
      register: token
      no_log: true
      when: not identity.stat.exists
    - name: Join the system
      ansible.builtin.command:
        cmd: tiercast server join - --at {{ (token.stdout | from_json).at | join(" --at ") }}
        stdin: "{{ (token.stdout | from_json).line }}"
      no_log: true
      when: not identity.stat.exists
    - name: Start the service
      ansible.builtin.command: {cmd: tiercast server install --now, creates: /etc/systemd/system/tiercast.service}
