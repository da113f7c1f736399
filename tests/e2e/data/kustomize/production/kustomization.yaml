resources: [../base]
replicas: [{name: web, count: 3}]
images: [{name: web, newTag: "2"}]
configMapGenerator: [{name: settings, behavior: merge, literals: [mode=production]}]
