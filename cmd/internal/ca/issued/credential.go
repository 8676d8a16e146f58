package issued

// CredentialPrefix starts the name of a command's temporary node if it authenticates with a temporary certificate
// from the CA. That certificate is not recorded, and the node is neither listed nor adopted.
const CredentialPrefix = "parley-ca-"
