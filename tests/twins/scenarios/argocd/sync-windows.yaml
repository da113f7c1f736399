- title: windows that are always or never open
  files:
    top/all.yaml:
      - AppProject: own
        spec:
          syncWindows:
            - {kind: deny, schedule: "* * * * *", duration: 1h, timeZone: Europe/Paris, applications: ["*-denied", "*-manual"], manualSync: true}
            - {kind: deny, schedule: "* * * * *", duration: 1h, clusters: [member-2], namespaces: [$NS], andOperator: true}
            - {kind: allow, schedule: "0 0 29 2 *", duration: 1m, applications: ["*-closed"]}
      - {Application: denied, spec: {project: $NS-own}}
      - {Application: manual, spec: {project: $NS-own, syncPolicy: null}}
      - {Application: there, spec: {project: $NS-own, destination: {name: member-2}}}
      - {Application: closed, spec: {project: $NS-own}}
      - {Application: free, spec: {project: $NS-own}}
    denied/all.yaml: [{ConfigMap: denied}]
    manual/all.yaml: [{ConfigMap: manual}]
    there/all.yaml: [{ConfigMap: there}]
    closed/all.yaml: [{ConfigMap: closed}]
    free/all.yaml: [{ConfigMap: free}]
- {title: one is synced by hand, sync: manual}
