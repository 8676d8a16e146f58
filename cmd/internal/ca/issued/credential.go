package issued

// CredentialPrefix begins the name of a command's own node if it authenticates with a temporary certificate of the CA.
// That certificate is not recorded, and the node is neither listed nor adopted.
const CredentialPrefix = "parley-ca-"
