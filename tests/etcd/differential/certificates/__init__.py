"""Generated certificates and trust files, judged by etcd 3.7 and by revstore."""
