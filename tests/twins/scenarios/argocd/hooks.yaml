- title: hooks and waves
  files:
    top/all.yaml: [{Application: web}]
    web/hooks.yaml:
      - {Job: post, annotations: {argocd.argoproj.io/hook: PostSync, argocd.argoproj.io/hook-delete-policy: HookSucceeded}}
      - {Job: second, annotations: {argocd.argoproj.io/hook: PreSync, argocd.argoproj.io/sync-wave: "1"}}
      - {Job: first, annotations: {argocd.argoproj.io/hook: PreSync}}
      - {Job: middle, annotations: {argocd.argoproj.io/hook: Sync, argocd.argoproj.io/sync-wave: "1"}}
      - {Job: skipped, annotations: {argocd.argoproj.io/hook: Skip}}
      - {Job: on-failure, annotations: {argocd.argoproj.io/hook: SyncFail}}
    web/all.yaml: [{ConfigMap: step-late, annotations: {argocd.argoproj.io/sync-wave: "2"}}, {ConfigMap: step-early}]
- title: a commit changes nothing for it
  files: {README: text}
- title: an object changes
  files:
    web/all.yaml: [{ConfigMap: step-late, annotations: {argocd.argoproj.io/sync-wave: "2"}}, {ConfigMap: step-early, data: {v: two}}]
- title: only a hook changes
  files:
    web/hooks.yaml: [{Job: other, annotations: {argocd.argoproj.io/hook: PreSync}}]
  differences:
    - reason: "A commit that changes only a hook runs the hooks, because it is a revision like any other."
      root: ["in order run other"]
