files:
  d/a.yaml: ''
  d/b.txt: ''
  d/s/c.yaml: ''
  d/s/t/d.yaml: ''
  j/a.jsonnet: ''
  h/Chart.yaml: ''
  h/v.yaml: '{a: yes, m: {x: null}}'
  u/Chart.yaml: 'dependencies: [{name: a}, {name: a, alias: b}]'
  u/values.yaml: '{a: {x: 1}, b: {x: null}, c: null}'
  v.yaml: 'a: 2'
  o/.argocd-source.yaml: 'helm: {releaseName: o, parameters: [{name: a, value: all}]}'
  o/.argocd-source-app.yaml: 'helm: {parameters: [{name: b, value: own}]}'
  k/Chart.yaml: ''
  k/kustomization.yaml: ''
  i/kustomization.yaml: 'images: [{name: a, newName: z, newTag: v2}]'
  l/kustomization.yaml: 'commonLabels: {l: a}'
# A path, a tool and its settings. Then the files, the edited kustomization, or a chart's namespace, name, values and integers;
# or a part of the error.
cases:
- [d, directory, {}, [a.yaml]]
- [d, directory, {recurse: true, include: '*.yaml', exclude: 's/t/*'}, [a.yaml, s/c.yaml]]
- [d, directory, {recurse: true, include: '{a.yaml,s/t*}'}, [a.yaml, s/t/d.yaml]]
- [d, directory, {recurse: true, include: '**/*.yaml', exclude: 's/**/*.yaml'}, [s/c.yaml]]
- [j, directory, {}, Jsonnet is not supported]
- [k, helm, {}, null]
- [k, helm, {releaseName: r, namespace: o}, [o, r, {}, []]]
- [u, helm, {}, [ns, app, {b: {x: null}}, []]]
- [o, helm, {parameters: [{name: c}]}, [ns, o, {b: own}, []]]
- [h, helm, {valueFiles: [/v.yaml, v.yaml, none], ignoreMissingValueFiles: true}, [ns, app, {a: true, m: {x: null}}, []]]
- [h, helm, {valueFiles: [none]}, 'none: not found']
- [h, helm, {valueFiles: [$r/v.yaml], fileParameters: [{name: f, path: ../v.yaml}]}, [ns, app, {a: 2, f: 'a: 2'}, []]]
- [h, helm, {values: 'a: 5', valuesObject: {b: 6}}, [ns, app, {b: 6}, []]]
- [h, helm, {parameters: [{name: a, value: '12345678'}, {name: l, value: '{a,1}'}]}, [ns, app, {a: 12345678, l: [a, 1]}, [a=12345678, 'l[1]=1']]]
- [h, helm, {parameters: [{name: s, value: '1', forceString: true}, {name: s, value: '2'}]}, [ns, app, {s: '1'}, []]]
- [h, helm, {parameters: [{name: 'a\.b', value: '$ARGOCD_APP_NAME,$$x$other'}]}, [ns, app, {a.b: 'app,$x'}, []]]
- [h, helm, {parameters: [{name: a, value: $ARGOCD_APP_REVISION}]}, is not supported]
- [k, kustomize, {namePrefix: p-, replicas: [{name: d, count: '3'}]}, {namePrefix: p-, replicas: [{name: d, count: 3}]}]
- [i, kustomize, {images: ['a=*:v4']}, {images: [{name: a, newName: z, newTag: v4}]}]
- [i, kustomize, {images: ['r:5000/b@sha256:c', a=q]}, {images: [{name: a, newName: q}, {name: 'r:5000/b', digest: 'sha256:c'}]}]
- [k, kustomize, {commonAnnotations: {a: '"b"', c: $d}}, {commonAnnotations: {a: b, c: $d}}]
- [l, kustomize, {commonLabels: {l: b}}, set forceCommonLabels]
- [l, kustomize, {commonLabels: {l: $ARGOCD_APP_NAME}, forceCommonLabels: true}, {commonLabels: {l: app}}]
- [k, kustomize, {commonLabels: {l: b}, labelWithoutSelector: true}, {labels: [{pairs: {l: b}, includeTemplates: false}]}]
- [k, kustomize, {components: [../l, ../none], ignoreMissingComponents: true}, {components: [../l]}]
