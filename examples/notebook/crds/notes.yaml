apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: notes.examples.xebec.io
spec:
  group: examples.xebec.io
  scope: Namespaced
  names: {kind: Note, listKind: NoteList, plural: notes, singular: note}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [text]
              properties:
                text: {type: string, minLength: 1, maxLength: 200}
                pinned: {type: boolean, default: false}
      additionalPrinterColumns:
        - {name: Text, type: string, jsonPath: .spec.text}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
