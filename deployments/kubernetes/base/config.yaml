# The configuration of every pod. The StatefulSet sets each pod's name and address.
exports:
  - name: data
    path: /srv/dwcp
    access: read-write
    members: all
