# The configuration of every pod. The StatefulSet sets each pod's name and address.
exports:
  - name: data
    path: /srv/dwcp
    access: read-write
    members: all
rollout:
  # The share of new transfers on which learned models may act.
  v3_percentage: 0
