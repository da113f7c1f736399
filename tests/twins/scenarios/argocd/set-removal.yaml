- title: sets with each policy
  files:
    top/all.yaml:
      - {ApplicationSet: a, spec: {strategy: {type: AllAtOnce}, syncPolicy: {applicationsSync: sync}}}
      - {ApplicationSet: b, spec: {syncPolicy: {preserveResourcesOnDeletion: true}}}
      - {ApplicationSet: c, spec: {syncPolicy: {applicationsSync: create-update}}}
    top/rest.yaml: [{Application: rest}]
    a/all.yaml: [{ConfigMap: a}]
    b/all.yaml: [{ConfigMap: b}]
    c/all.yaml: [{ConfigMap: c}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: a cluster leaves them
  files:
    top/all.yaml:
      - {ApplicationSet: a, spec: {generators: &one [{list: {elements: [{name: in-cluster}]}}]}}
      - {ApplicationSet: b, spec: {generators: *one, syncPolicy: {preserveResourcesOnDeletion: true}}}
      - {ApplicationSet: c, spec: {generators: *one, syncPolicy: {applicationsSync: create-update}}}
- title: they are removed
  files: {top/all.yaml: null}
  differences:
    - reason: "With `applicationsSync: create-update`, the objects of a removed set stay unmanaged, because no definition for them is left in Git."
      original: ["application c is ready"]
