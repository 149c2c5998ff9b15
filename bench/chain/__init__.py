"""`tiercast bench chain`: one change to the document of a chain of branches, on real servers and with etcd."""
